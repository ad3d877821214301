# Runs each suite of .ci/run as a job of its own. The script installs what a suite needs, on Debian 12.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  suite:
    name: ${{ matrix.suite }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ (matrix.suite == 'nightly' || matrix.suite == 'sweep') && 300 || 60 }}
    container:
      image: debian:12
      # The tests create network namespaces, mount file systems and start a Docker engine. That engine needs the host's cgroup
      # namespace, because with cgroups v2 it cannot enable controllers below a cgroup that contains processes.
      options: --privileged --init --cgroupns=host
      volumes:
        - /var/lib/docker
    strategy:
      fail-fast: false
      matrix:
        # The suite `kubernetes` is missing because it needs cgroups v1, which GitHub's runners do not have.
        suite: [gate, eslint, test, sim, mutants, lag, slow, faults, package, clients, redis, image, docker, nightly, sweep]
        nightly:
          - ${{ github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' }}
        exclude:
          - { suite: nightly, nightly: false }
          - { suite: sweep, nightly: false }
    steps:
      - name: Install what the next steps need
        run: apt-get update -qq && apt-get install -y -qq bzip2 ca-certificates git
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the tests of upgrades run earlier releases from the history
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Run the suite
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          # The runner mounts its own engine's socket at the default path. That engine sees other files, ports and process IDs,
          # so name another socket, on which .ci/run starts an engine inside this container.
          export DOCKER_HOST=unix:///run/kvgossip-docker.sock
          .ci/run ${{ matrix.suite }}
