# The image of a kvgossip node. Build it with docker/build.sh, or from the root of the repository:
#   docker build -f docker/Dockerfile -t kvgossip .
#
# BASE is any image that has Python 3.15 or later as python3, with sqlite3. The default is pulled from a registry;
# docker/base-image.sh builds one without a registry. If docker/wheels contains wheels, they are used and the build
# needs no network. Only wheels are installed, so nothing is compiled on either amd64 or arm64.

ARG BASE=python:3.15-slim-trixie

FROM ${BASE} AS build
WORKDIR /src
RUN python3 -m venv /opt/kvgossip
COPY docker/wheels/ /wheels/
COPY docker/install.sh docker/
COPY pyproject.toml setup.py README.md LICENSE ./
RUN sh docker/install.sh dependencies
COPY kvgossip kvgossip
RUN sh docker/install.sh kvgossip

FROM ${BASE}
ARG VERSION=unknown
ARG REVISION=unknown
ARG CREATED=unknown
LABEL org.opencontainers.image.title="kvgossip" \
      org.opencontainers.image.description="An eventually consistent, leaderless key-value store" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}" \
      org.opencontainers.image.created="${CREATED}"

RUN echo 'kvgossip:x:10001:10001::/data:/usr/sbin/nologin' >> /etc/passwd \
    && echo 'kvgossip:x:10001:' >> /etc/group \
    && mkdir -m 0700 /data && mkdir -m 0750 /etc/kvgossip && chown 10001:10001 /data /etc/kvgossip
COPY --from=build /opt/kvgossip /opt/kvgossip

# A client of a published port comes from another address, so it needs an account or KVGOSSIP_OPEN_CLIENTS=true. The peer
# port stays on loopback until the node has a secret, a CA or KVGOSSIP_OPEN_PEERS=true.
ENV PATH=/opt/kvgossip/bin:$PATH \
    PYTHONDONTWRITEBYTECODE=1 \
    KVGOSSIP_LISTEN=:7700 \
    KVGOSSIP_DATA_DIR=/data

USER 10001:10001
WORKDIR /data
VOLUME /data
# Port 6379 is for Redis clients. It stays closed unless you set KVGOSSIP_REDIS_LISTEN=:6379.
EXPOSE 6379 7700 7701
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s --retries=3 CMD ["kvgossip", "status", "--local", "-o", "plain"]
ENTRYPOINT ["kvgossip"]
CMD ["serve"]
