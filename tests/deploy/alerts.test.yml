# What each alert fires on, and what it does not: promtool test rules tests/deploy/alerts.test.yml
#
# Every case lists all that fires at its moment, so an alert that is too eager fails here too.
rule_files:
  - ../../docker/observability/alerts.yml

evaluation_interval: 1m

tests:
  - name: a healthy cluster of two under load
    interval: 1m
    input_series:
      - series: 'up{job="kvgossip",instance="n1"}'
        values: '1+0x90'
      - series: 'up{job="kvgossip",instance="n2"}'
        values: '1+0x90'
      - series: 'kvgossip_ready{instance="n1"}'
        values: '1+0x90'
      - series: 'kvgossip_ready{instance="n2"}'
        values: '1+0x90'
      - series: 'kvgossip_joined{instance="n1"}'
        values: '1+0x90'
      - series: 'kvgossip_seeds{instance="n1",state="reached"}'
        values: '2+0x90'
      - series: 'kvgossip_seeds{instance="n1",state="refused"}'
        values: '0+0x90'
      - series: 'kvgossip_read_only{instance="n1"}'
        values: '0+0x90'
      - series: 'kvgossip_read_only{instance="n2"}'
        values: '0+0x90'
      - series: 'kvgossip_disk_free_bytes{instance="n1"}'
        values: '50000000000-1000000x90'
      - series: 'kvgossip_disk_free_bytes{instance="n2"}'
        values: '50000000000-1000000x90'
      - series: 'kvgossip_members{instance="n1",state="alive"}'
        values: '2+0x90'
      - series: 'kvgossip_members{instance="n1",state="down"}'
        values: '0+0x90'
      - series: 'kvgossip_members{instance="n1",state="left"}'
        values: '1+0x90'
      - series: 'kvgossip_members{instance="n2",state="alive"}'
        values: '2+0x90'
      - series: 'kvgossip_members{instance="n2",state="down"}'
        values: '0+0x90'
      - series: 'kvgossip_members{instance="n2",state="left"}'
        values: '1+0x90'
      - series: 'kvgossip_member_up{instance="n1",member="n2",replica_id="2"}'
        values: '1+0x90'
      - series: 'kvgossip_suspicions_total{instance="n1"}'
        values: '0 0 3+0x88'
      - series: 'kvgossip_members_refused_total{instance="n1"}'
        values: '0+0x90'
      - series: 'kvgossip_exchanges_completed_total{instance="n1"}'
        values: '0+6x90'
      - series: 'kvgossip_exchanges_completed_total{instance="n2"}'
        values: '0+6x90'
      - series: 'kvgossip_loop_stalls_total{instance="n1"}'
        values: '0+0x90'
      - series: 'kvgossip_internal_errors_total{instance="n1"}'
        values: '0+0x90'
      - series: 'kvgossip_corrupt_rows_total{instance="n1"}'
        values: '0+0x90'
      - series: 'kvgossip_reads_failed_total{instance="n1"}'
        values: '0+0x90'
      - series: 'kvgossip_entries_refused_total{instance="n1"}'
        values: '0+0x90'
      - series: 'kvgossip_recount_differences_total{instance="n1"}'
        values: '0+0x90'
      - series: 'kvgossip_root{instance="n1"}'
        values: '1000+7x90'
      - series: 'kvgossip_root{instance="n2"}'
        values: '1003+7x90'
      - series: 'kvgossip_writes_total{instance="n1",result="written"}'
        values: '0+600x90'
      - series: 'kvgossip_writes_total{instance="n1",result="precondition-failed"}'
        values: '0+5x90'
      - series: 'kvgossip_writes_total{instance="n1",result="too-many-siblings"}'
        values: '0+5x90'
      - series: 'kvgossip_writes_total{instance="n1",result="entry-too-large"}'
        values: '0+5x90'
      - series: 'kvgossip_writes_total{instance="n1",result="disk-full"}'
        values: '0+0x90'
      - series: 'kvgossip_writes_total{instance="n1",result="outcome-unknown"}'
        values: '0+0x90'
      - series: 'kvgossip_writes_total{instance="n1",result="overloaded"}'
        values: '0+0x90'
      - series: 'kvgossip_writes_total{instance="n1",result="read-only"}'
        values: '0+0x90'
      - series: 'kvgossip_requests_total{instance="n1",path="/v1/kv/",method="PUT",status="201"}'
        values: '0+600x90'
      - series: 'kvgossip_requests_total{instance="n1",path="/v1/kv/",method="GET",status="404"}'
        values: '0+60x90'
      - series: 'kvgossip_clock_correction_seconds{instance="n1"}'
        values: '0+0x90'
      - series: 'kvgossip_peer_clock_offset_seconds{instance="n1",peer="n2:7701"}'
        values: '0.2+0x90'
      - series: 'kvgossip_loop_lag_seconds_bucket{instance="n1",le="0.01"}'
        values: '0+600x90'
      - series: 'kvgossip_loop_lag_seconds_bucket{instance="n1",le="+Inf"}'
        values: '0+600x90'
      - series: 'kvgossip_commit_duration_seconds_bucket{instance="n1",le="0.01"}'
        values: '0+600x90'
      - series: 'kvgossip_commit_duration_seconds_bucket{instance="n1",le="+Inf"}'
        values: '0+600x90'
      - series: 'kvgossip_replication_lag_seconds_bucket{instance="n1",le="0.01"}'
        values: '0+600x90'
      - series: 'kvgossip_replication_lag_seconds_bucket{instance="n1",le="+Inf"}'
        values: '0+600x90'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 85m
        exp_samples: []
  - name: a node does not answer
    interval: 1m
    input_series:
      - series: 'up{job="kvgossip",instance="n1"}'
        values: '1 1 0+0x10'
      - series: 'up{job="kvgossip",instance="n2"}'
        values: '1+0x12'
      - series: 'up{job="other",instance="n3"}'
        values: '0+0x12'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipNodeDown", alertstate="firing", severity="critical", instance="n1", job="kvgossip"}'
            value: 1
  - name: two sites behind NAT share a name and are listed as targets, and one dies
    interval: 1m
    input_series:
      - {series: 'up{job="kvgossip",instance="h1"}', values: '1+0x25'}
      - {series: 'up{job="kvgossip",instance="h2"}', values: '1+0x25'}
      - {series: 'up{job="kvgossip",instance="site-a"}', values: '0+0x25'}
      - {series: 'up{job="kvgossip",instance="site-b"}', values: '0+0x25'}
      - {series: 'kvgossip_node_info{job="kvgossip",instance="h1",replica_id="1"}', values: '1+0x25'}
      - {series: 'kvgossip_node_info{job="kvgossip",instance="h2",replica_id="2"}', values: '1+0x25'}
      - {series: 'kvgossip_member_up{job="kvgossip",instance="h1",member="pi",replica_id="a"}', values: '1+0x25'}
      - {series: 'kvgossip_member_up{job="kvgossip",instance="h1",member="pi",replica_id="b"}', values: '1+0x5 0+0x19'}
      - {series: 'kvgossip_member_up{job="kvgossip",instance="h2",member="pi",replica_id="a"}', values: '1+0x25'}
      - {series: 'kvgossip_member_up{job="kvgossip",instance="h2",member="pi",replica_id="b"}', values: '1+0x5 0+0x19'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 8m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipNodeDown", alertstate="firing", severity="critical", job="kvgossip", source="gossip", member="pi", replica_id="b"}'
            value: 1
  - name: the only hub dies, and the site behind it is not blamed
    interval: 1m
    input_series:
      - {series: 'up{job="kvgossip",instance="h1"}', values: '1+0x5 0+0x19'}
      - {series: 'up{job="kvgossip",instance="site-a"}', values: '0+0x25'}
      - {series: 'kvgossip_node_info{job="kvgossip",instance="h1",replica_id="1"}', values: '1+0x5 stale'}
      - {series: 'kvgossip_member_up{job="kvgossip",instance="h1",member="pi",replica_id="a"}', values: '1+0x5 stale'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipNodeDown", alertstate="firing", severity="critical", job="kvgossip", instance="h1"}'
            value: 1
  - name: all nodes die
    interval: 1m
    input_series:
      - {series: 'up{job="kvgossip",instance="n1"}', values: '1+0x5 0+0x19'}
      - {series: 'up{job="kvgossip",instance="n2"}', values: '1+0x5 0+0x19'}
      - {series: 'kvgossip_node_info{job="kvgossip",instance="n1",replica_id="1"}', values: '1+0x5 stale'}
      - {series: 'kvgossip_node_info{job="kvgossip",instance="n2",replica_id="2"}', values: '1+0x5 stale'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipNodeDown", alertstate="firing", severity="critical", job="kvgossip", instance="n1"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipNodeDown", alertstate="firing", severity="critical", job="kvgossip", instance="n2"}'
            value: 1
  - name: a scraped seed dies, and its two observers add no alert
    interval: 1m
    input_series:
      - {series: 'up{job="kvgossip",instance="n1"}', values: '1+0x5 0+0x19'}
      - {series: 'up{job="kvgossip",instance="n2"}', values: '1+0x25'}
      - {series: 'up{job="kvgossip",instance="n3"}', values: '1+0x25'}
      - {series: 'kvgossip_node_info{job="kvgossip",instance="n1",replica_id="1"}', values: '1+0x5 stale'}
      - {series: 'kvgossip_node_info{job="kvgossip",instance="n2",replica_id="2"}', values: '1+0x25'}
      - {series: 'kvgossip_node_info{job="kvgossip",instance="n3",replica_id="3"}', values: '1+0x25'}
      - {series: 'kvgossip_member_up{job="kvgossip",instance="n2",member="n1",replica_id="1"}', values: '1+0x5 0+0x19'}
      - {series: 'kvgossip_joined{job="kvgossip",instance="n2"}', values: '1+0x25'}
      - {series: 'kvgossip_seeds{job="kvgossip",instance="n2",state="unreachable"}', values: '0+0x5 1+0x19'}
      - {series: 'kvgossip_member_up{job="kvgossip",instance="n3",member="n1",replica_id="1"}', values: '1+0x5 0+0x19'}
      - {series: 'kvgossip_joined{job="kvgossip",instance="n3"}', values: '1+0x25'}
      - {series: 'kvgossip_seeds{job="kvgossip",instance="n3",state="unreachable"}', values: '0+0x5 1+0x19'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipNodeDown", alertstate="firing", severity="critical", job="kvgossip", instance="n1"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 24m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipNodeDown", alertstate="firing", severity="critical", job="kvgossip", instance="n1"}'
            value: 1
  - name: a healthy node stops answering scrapes
    interval: 1m
    input_series:
      - {series: 'up{job="kvgossip",instance="n1"}', values: '1+0x5 0+0x19'}
      - {series: 'up{job="kvgossip",instance="n2"}', values: '1+0x25'}
      - {series: 'kvgossip_node_info{job="kvgossip",instance="n1",replica_id="1"}', values: '1+0x5 stale'}
      - {series: 'kvgossip_node_info{job="kvgossip",instance="n2",replica_id="2"}', values: '1+0x25'}
      - {series: 'kvgossip_member_up{job="kvgossip",instance="n2",member="n1",replica_id="1"}', values: '1+0x25'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipNodeDown", alertstate="firing", severity="critical", job="kvgossip", instance="n1"}'
            value: 1
  - name: a target never comes up, and all members are scraped
    interval: 1m
    input_series:
      - {series: 'up{job="kvgossip",instance="n1"}', values: '1+0x25'}
      - {series: 'up{job="kvgossip",instance="n2"}', values: '0+0x25'}
      - {series: 'kvgossip_node_info{job="kvgossip",instance="n1",replica_id="1"}', values: '1+0x25'}
      - {series: 'kvgossip_member_up{job="kvgossip",instance="n1",member="n1",replica_id="1"}', values: '1+0x25'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipNodeDown", alertstate="firing", severity="critical", job="kvgossip", instance="n2"}'
            value: 1
  - name: a pod restarts, and later is lost
    interval: 1m
    input_series:
      - {series: 'up{job="kvgossip",instance="p0.peers.kv.svc:7700"}', values: '1+0x25'}
      - {series: 'up{job="kvgossip",instance="p1.peers.kv.svc:7700"}', values: '1 0 0 0 1+0x5 0+0x15'}
      - {series: 'kvgossip_node_info{job="kvgossip",instance="p0.peers.kv.svc:7700",replica_id="1"}', values: '1+0x25'}
      - {series: 'kvgossip_node_info{job="kvgossip",instance="p1.peers.kv.svc:7700",replica_id="2"}', values: '1 stale _ _ 1+0x5 stale'}
      - {series: 'kvgossip_member_up{job="kvgossip",instance="p0.peers.kv.svc:7700",member="p1",replica_id="2"}', values: '1 0 0 0 1+0x5 0+0x15'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipNodeDown", alertstate="firing", severity="critical", job="kvgossip", platform="kubernetes", instance="p1.peers.kv.svc:7700"}'
            value: 1
  - name: a node does not get ready
    interval: 1m
    input_series:
      # Without any target, KvgossipTargetsMissing would fire too.
      - &scraped {series: 'up{job="kvgossip",instance="n1"}', values: '1+0x2000'}
      - series: 'kvgossip_ready{instance="n1"}'
        values: '0+0x10'
      - series: 'kvgossip_ready{instance="n2"}'
        values: '0 1+0x10'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipNotReady", alertstate="firing", severity="critical", instance="n1"}'
            value: 1
  - name: a node copies for long, and then serves a part
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_ready{instance="n1"}'
        values: '0+0x35 1+0x10'
      - series: 'kvgossip_trouble{instance="n1",kind="data-incomplete"}'
        values: '1+0x50'
      - series: 'kvgossip_trouble{instance="n1",kind="starting"}'
        values: '0+0x50'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 25m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 40m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipDataIncomplete", alertstate="firing", severity="warning", instance="n1", kind="data-incomplete"}'
            value: 1
  - name: one node catches up slowly, and another one makes no progress
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_catch_up_stalled_seconds{instance="n1"}'
        values: '0 20 0 40 0 20 0 0 30 0 0'
      - series: 'kvgossip_catch_up_stalled_seconds{instance="n2"}'
        values: '0+60x10'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipCatchUpStalled", alertstate="firing", severity="warning", instance="n2"}'
            value: 1
  - name: replication stalls briefly on one node, and for minutes on another
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_trouble{instance="n1",kind="replication-stalled"}'
        values: '0 1 0 0 1 0 0 0'
      - series: 'kvgossip_trouble{instance="n2",kind="replication-stalled"}'
        values: '0 1 1 1 1 1 0 0'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipReplicationStalled", alertstate="firing", severity="warning", instance="n2", kind="replication-stalled"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 7m
        exp_samples: []
  - name: a background activity fails briefly on one node, and for minutes on another
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_trouble{instance="n1",kind="activity-failing"}'
        values: '0 1 0 0 1 0'
      - series: 'kvgossip_trouble{instance="n2",kind="activity-failing"}'
        values: '0 1 1 1 1 1'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipActivityFailing", alertstate="firing", severity="warning", instance="n2", kind="activity-failing"}'
            value: 1
  - name: two nodes report missing zones, which raises one alert
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_trouble{instance="n1",kind="zones-missing"}'
        values: '1x20'
      - series: 'kvgossip_trouble{instance="n2",kind="zones-missing"}'
        values: '1x20'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 14m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 16m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipZonesMissing", alertstate="firing", severity="warning"}'
            value: 1
  - name: the last backup is two days old, and its node was replaced
    interval: 1m
    # Time begins at 0 here, so both backups were taken before.
    input_series:
      - *scraped
      - series: 'kvgossip_last_backup_timestamp_seconds{job="kvgossip",instance="n1"}'
        values: '-200000+0x5 _x25'
      - series: 'kvgossip_last_backup_timestamp_seconds{job="kvgossip",instance="n2"}'
        values: '0+0x30'
      - series: 'kvgossip_last_backup_timestamp_seconds{job="recent",instance="n1"}'
        values: '-100000+0x30'
      - series: 'kvgossip_last_backup_timestamp_seconds{job="never",instance="n1"}'
        values: '0+0x30'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipBackupMissing", alertstate="firing", severity="warning", job="kvgossip"}'
            value: 1
  - name: no seed takes a node in
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_joined{instance="n1"}'
        values: '0+0x30'
      - series: 'kvgossip_seeds{instance="n1",state="refused"}'
        values: '2+0x30'
      - series: 'kvgossip_joined{instance="n2"}'
        values: '0 1+0x30'
      - series: 'kvgossip_seeds{instance="n2",state="reached"}'
        values: '2+0x30'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipNotJoined", alertstate="firing", severity="critical", instance="n1"}'
            value: 1
  - name: a majority is lost for long, and not just during a restart
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_trouble{instance="n1",kind="no-majority"}'
        values: '1+0x10'
      - series: 'kvgossip_trouble{instance="n2",kind="no-majority"}'
        values: '0+0x5 1 1 0 0'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 7m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipNoMajority", alertstate="firing", severity="critical", instance="n1", kind="no-majority"}'
            value: 1
  - name: a merge stays refused
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_trouble{instance="n1",kind="merge-refused"}'
        values: '1+0x10'
      - series: 'kvgossip_trouble{instance="n2",kind="merge-refused"}'
        values: '0+0x5 1 1 0 0'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 7m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipMergeRefused", alertstate="firing", severity="critical", instance="n1", kind="merge-refused"}'
            value: 1
  - name: one of two seeds is gone for long
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_joined{instance="n1"}'
        values: '1+0x30'
      - series: 'kvgossip_seeds{instance="n1",state="reached"}'
        values: '1+0x30'
      - series: 'kvgossip_seeds{instance="n1",state="unreachable"}'
        values: '1+0x30'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipSeedsFail", alertstate="firing", severity="warning", instance="n1"}'
            value: 1
  - name: an event loop stood still once
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_loop_stalls_total{instance="n1"}'
        values: '0 0 1+0x30'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipLoopStalled", alertstate="firing", severity="warning", instance="n1"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples: []
  - name: timers run late
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_loop_lag_seconds_bucket{instance="n1",le="0.25"}'
        values: '0+0x30'
      - series: 'kvgossip_loop_lag_seconds_bucket{instance="n1",le="0.5"}'
        values: '0+60x30'
      - series: 'kvgossip_loop_lag_seconds_bucket{instance="n1",le="+Inf"}'
        values: '0+60x30'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipLoopSlow", alertstate="firing", severity="warning", instance="n1"}'
            value: 1
  - name: a bug
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_internal_errors_total{instance="n1"}'
        values: '0 0 1+0x10'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipInternalError", alertstate="firing", severity="warning", instance="n1"}'
            value: 1
  - name: too little space for values
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_disk_free_bytes{instance="n1"}'
        values: '130000000+0x10'
      - series: 'kvgossip_disk_free_bytes{instance="n2"}'
        values: '140000000+0x10'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipDiskFull", alertstate="firing", severity="critical", instance="n1"}'
            value: 1
  - name: writes that met a full disk
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_disk_free_bytes{instance="n1"}'
        values: '50000000000+0x10'
      - series: 'kvgossip_writes_total{instance="n1",result="disk-full"}'
        values: '0+6x10'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipDiskFull", alertstate="firing", severity="critical", instance="n1"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipWritesRefused", alertstate="firing", severity="warning", instance="n1", result="disk-full"}'
            value: 1
  - name: a disk that fills by 10 MB a minute
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_disk_free_bytes{instance="n1"}'
        values: '2000000000-10000000x70'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 65m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipDiskFilling", alertstate="firing", severity="warning", instance="n1"}'
            value: 1
  - name: a sync that failed
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_read_only{instance="n1"}'
        values: '0 1+0x10'
      - series: 'kvgossip_writes_total{instance="n1",result="outcome-unknown"}'
        values: '0 3+0x10'
      - series: 'kvgossip_writes_total{instance="n1",result="read-only"}'
        values: '0 0+9x10'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipReadOnly", alertstate="firing", severity="critical", instance="n1"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipOutcomeUnknown", alertstate="firing", severity="critical", instance="n1"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipWritesRefused", alertstate="firing", severity="warning", instance="n1", result="outcome-unknown"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipWritesRefused", alertstate="firing", severity="warning", instance="n1", result="read-only"}'
            value: 1
  - name: a disk that hangs and returns
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_trouble{instance="n1",kind="disk-stalled"}'
        values: '0 1 1 0'
      - series: 'kvgossip_read_only{instance="n1"}'
        values: '0 1 1 0'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipDiskStalled", alertstate="firing", severity="critical", instance="n1", kind="disk-stalled"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples: []
  - name: commits that take seconds
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_commit_duration_seconds_bucket{instance="n1",le="1.0"}'
        values: '0+0x30'
      - series: 'kvgossip_commit_duration_seconds_bucket{instance="n1",le="2.5"}'
        values: '0+60x30'
      - series: 'kvgossip_commit_duration_seconds_bucket{instance="n1",le="+Inf"}'
        values: '0+60x30'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipCommitsSlow", alertstate="firing", severity="warning", instance="n1"}'
            value: 1
  - name: a row that cannot be read
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_corrupt_rows_total{instance="n1"}'
        values: '0 0 1+0x10'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipCorruptRows", alertstate="firing", severity="critical", instance="n1"}'
            value: 1
  - name: deleted keys that nobody forgets
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_oldest_tombstone_timestamp_seconds{instance="n1"}'
        values: '3600x2000'
      - series: 'kvgossip_oldest_tombstone_timestamp_seconds{instance="n3"}'
        values: '0+60x2000'
      # n2 is within its wait for a member that is down, and n4 is far beyond it. n1 waits for no member.
      - series: 'kvgossip_oldest_tombstone_timestamp_seconds{instance="n2"}'
        values: '3600x2000'
      - series: 'kvgossip_tombstone_hold_seconds{instance="n2"}'
        values: '605040x2000'
      - series: 'kvgossip_oldest_tombstone_timestamp_seconds{instance="n4"}'
        values: '3600x2000'
      - series: 'kvgossip_tombstone_hold_seconds{instance="n4"}'
        values: '270x2000'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 24h
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 32h
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipNothingForgotten", alertstate="firing", severity="warning", instance="n1"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipNothingForgotten", alertstate="firing", severity="warning", instance="n4"}'
            value: 1
  - name: many ephemeral workers are killed and forgotten
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_suspicions_total{instance="n1"}'
        values: '0 0 12x10'
      - series: 'kvgossip_members{instance="n1",state="down"}'
        values: '0 0 12 0x9'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
        exp_samples: []
  - name: a read that the disk refuses
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_reads_failed_total{instance="n1"}'
        values: '0 0 1+0x10'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipReadsFail", alertstate="firing", severity="warning", instance="n1"}'
            value: 1
  - name: a member that is there cannot serve
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_member_trouble{instance="n1",member="pi",replica_id="3",kind="disk-full"}'
        values: '_ 1+0x10'
      - series: 'kvgossip_member_trouble{instance="n2",member="pi",replica_id="3",kind="disk-full"}'
        values: '_ 1+0x10'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipMembersUnfit", alertstate="firing", severity="warning", member="pi", replica_id="3", kind="disk-full"}'
            value: 1
  - name: members that are there are suspected again and again, and one node suspects who really goes
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_suspicions_total{instance="n1"}'
        values: '0+2x30'
      - series: 'kvgossip_members{instance="n1",state="down"}'
        values: '0+0x30'
      - series: 'kvgossip_suspicions_total{instance="n2"}'
        values: '0 0 0 4+0x27'
      - series: 'kvgossip_members{instance="n2",state="down"}'
        values: '0+0x30'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipSuspicions", alertstate="firing", severity="warning", instance="n1"}'
            value: 1
  - name: a member table is full
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_members_refused_total{instance="n1"}'
        values: '0 0 500+0x10'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipMembersRefused", alertstate="firing", severity="warning", instance="n1"}'
            value: 1
  - name: a member runs, but two nodes cannot reach it
    interval: 1m
    input_series:
      - *scraped
      - {series: 'kvgossip_member_up{instance="n1",member="n3",replica_id="3"}', values: '1 0+0x10'}
      - {series: 'kvgossip_member_up{instance="n2",member="n3",replica_id="3"}', values: '1 0+0x10'}
      - {series: 'kvgossip_member_up{instance="n3",member="n3",replica_id="3"}', values: '1+0x11'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipMembersDown", alertstate="firing", severity="warning", member="n3", replica_id="3"}'
            value: 1
  - name: roots differ and nobody writes
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_root{instance="n1"}'
        values: '1000+7x10 1070+0x30'
      - series: 'kvgossip_root{instance="n2"}'
        values: '1000+7x10 1077+0x30'
      - series: 'kvgossip_writes_total{instance="n1",result="written"}'
        values: '0+60x10 600+0x30'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipRootsDiffer", alertstate="firing", severity="warning"}'
            value: 1
  - name: exchanges never complete
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_exchanges_completed_total{instance="n1"}'
        values: '7+0x30'
      - series: 'kvgossip_members{instance="n1",state="alive"}'
        values: '2+0x30'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipExchangesStuck", alertstate="firing", severity="warning", instance="n1"}'
            value: 1
  - name: a node alone has nobody to exchange with
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_exchanges_completed_total{instance="n1"}'
        values: '0+0x30'
      - series: 'kvgossip_members{instance="n1",state="alive"}'
        values: '1+0x30'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples: []
  - name: news is old when it arrives
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_replication_lag_seconds_bucket{instance="n1",le="5.0"}'
        values: '0+0x30'
      - series: 'kvgossip_replication_lag_seconds_bucket{instance="n1",le="10.0"}'
        values: '0+60x30'
      - series: 'kvgossip_replication_lag_seconds_bucket{instance="n1",le="+Inf"}'
        values: '0+60x30'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipReplicationLag", alertstate="firing", severity="warning", instance="n1"}'
            value: 1
  - name: an entry that cannot be merged
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_entries_refused_total{instance="n1"}'
        values: '0 0 1+0x10'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipEntriesRefused", alertstate="firing", severity="warning", instance="n1"}'
            value: 1
  - name: the tree had drifted
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_recount_differences_total{instance="n1"}'
        values: '0 0 1+0x10'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipRecountDiffered", alertstate="firing", severity="warning", instance="n1"}'
            value: 1
  - name: an NX write lost at one node, and the other has counted none since long ago
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_nx_writes_lost_total{instance="n1"}'
        values: '0 0 1+0x70'
      - series: 'kvgossip_nx_writes_lost_total{instance="n2"}'
        values: '3+0x72'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipNxWritesLost", alertstate="firing", severity="warning", instance="n1"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 70m
        exp_samples: []
  - name: a node is overloaded
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_writes_total{instance="n1",result="overloaded"}'
        values: '0+6x10'
      - series: 'kvgossip_writes_total{instance="n1",result="written"}'
        values: '0+600x10'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipWritesRefused", alertstate="firing", severity="warning", instance="n1", result="overloaded"}'
            value: 1
  - name: a request met a bug
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_requests_total{instance="n1",path="/v1/kv/",method="GET",status="500"}'
        values: '_ _ 1+0x20'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipRequestsFail", alertstate="firing", severity="warning", instance="n1"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 15m
        exp_samples: []
  - name: a clock that is an hour behind
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_clock_correction_seconds{instance="n1"}'
        values: '0 3600+0x10'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipClockOff", alertstate="firing", severity="warning", instance="n1"}'
            value: 1
  - name: clocks that differ by two seconds
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_peer_clock_offset_seconds{instance="n1",peer="n2:7701"}'
        values: '-2+0x30'
      - series: 'kvgossip_peer_clock_offset_seconds{instance="n1",peer="n3:7701"}'
        values: '0.1+0x30'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipClocksApart", alertstate="firing", severity="warning", instance="n1"}'
            value: 1
  - name: a certificate for a day is renewed when a third of it is left; another one is not
    interval: 1h
    input_series:
      - *scraped
      - series: 'kvgossip_certificate_remaining_seconds{instance="n1",port="clients"}'
        values: '86400-3600x16 86400-3600x8'
      - series: 'kvgossip_certificate_info{instance="n1",port="clients",subject="CN=n1"}'
        values: '1x25'
      - series: 'kvgossip_certificate_lifetime_seconds{instance="n1",port="clients"}'
        values: '86400x25'
      - series: 'kvgossip_certificate_remaining_seconds{instance="n2",port="clients"}'
        values: '86400-3600x25'
      - series: 'kvgossip_certificate_info{instance="n2",port="clients",subject="CN=n2"}'
        values: '1x25'
      - series: 'kvgossip_certificate_lifetime_seconds{instance="n2",port="clients"}'
        values: '86400x25'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 16h
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20h
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipCertificateEnds", alertstate="firing", severity="warning", instance="n2", port="clients", subject="CN=n2"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 23h
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipCertificateEnds", alertstate="firing", severity="warning", instance="n2", port="clients", subject="CN=n2"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipCertificateEndsSoon", alertstate="firing", severity="critical", instance="n2", port="clients", subject="CN=n2"}'
            value: 1
  - name: an expiring CA is named, and a short-lived certificate with a name is still spared
    interval: 1h
    input_series:
      - *scraped
      - series: 'kvgossip_certificate_remaining_seconds{instance="n1",port="nodes"}'
        values: '172800-3600x2'
      - series: 'kvgossip_certificate_info{instance="n1",port="nodes",subject="CN=Company CA"}'
        values: '1x2'
      - series: 'kvgossip_certificate_remaining_seconds{instance="n1",port="clients"}'
        values: '86400-3600x2'
      - series: 'kvgossip_certificate_lifetime_seconds{instance="n1",port="clients"}'
        values: '86400x2'
      - series: 'kvgossip_certificate_info{instance="n1",port="clients",subject="CN=n1"}'
        values: '1x2'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1h
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipCertificateEnds", alertstate="firing", severity="warning", instance="n1", port="nodes", subject="CN=Company CA"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipCertificateEndsSoon", alertstate="firing", severity="critical", instance="n1", port="nodes", subject="CN=Company CA"}'
            value: 1
  - name: a changed file of accounts cannot be used, and one with a certificate was mended at once
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_files_refused{instance="n1",kind="accounts"}'
        values: '0 1x10'
      - series: 'kvgossip_files_refused{instance="n1",kind="certificate"}'
        values: '0 1 1 0x10'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipFileRefused", alertstate="firing", severity="warning", instance="n1", kind="accounts"}'
            value: 1
  - name: one certificate ends in a fortnight, another in three days, and a third was renewed
    interval: 1h
    input_series:
      - *scraped
      - series: 'kvgossip_certificate_remaining_seconds{instance="n1",port="clients"}'
        values: '1213200-3600x10'
      - series: 'kvgossip_certificate_info{instance="n1",port="clients",subject="CN=n1"}'
        values: '1x25'
      - series: 'kvgossip_certificate_remaining_seconds{instance="n2",port="nodes"}'
        values: '262800-3600x10'
      - series: 'kvgossip_certificate_info{instance="n2",port="nodes",subject="CN=n2"}'
        values: '1x25'
      - series: 'kvgossip_certificate_remaining_seconds{instance="n3",port="nodes"}'
        values: '1209000 63000000-3600x9'
      - series: 'kvgossip_certificate_info{instance="n3",port="nodes",subject="CN=n3"}'
        values: '1x25'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing",instance="n1"}
        eval_time: 1h
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5h
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipCertificateEnds", alertstate="firing", severity="warning", instance="n1", port="clients", subject="CN=n1"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipCertificateEnds", alertstate="firing", severity="warning", instance="n2", port="nodes", subject="CN=n2"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipCertificateEndsSoon", alertstate="firing", severity="critical", instance="n2", port="nodes", subject="CN=n2"}'
            value: 1
  - name: lasting warnings about accounts fire once for the cluster, and brief ones do not fire
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_account_warnings{job="kvgossip",instance="n1",kind="open",members="n3"}'
        values: '1x20'
      - series: 'kvgossip_account_warnings{job="kvgossip",instance="n2",kind="open",members="n3"}'
        values: '1x20'
      - series: 'kvgossip_account_warnings{job="kvgossip",instance="n1",kind="outdated",members="n4"}'
        values: '1x20'
      - series: 'kvgossip_account_warnings{job="kvgossip",instance="n1",kind="differ",members="n5, n6"}'
        values: '2x20'
      - series: 'kvgossip_account_warnings{job="kvgossip",instance="n2",kind="differ",members="n2"}'
        values: '1 1 1 stale'
      - series: 'kvgossip_account_warnings{job="kvgossip",instance="n1",kind="suspended",members="n7"}'
        values: '1x20'
      - series: 'kvgossip_account_warnings{job="kvgossip",instance="n1",kind="blocked",members="n1"}'
        values: '1x20'
      - series: 'kvgossip_account_warnings{job="kvgossip",instance="n2",kind="blocked"}'
        values: '0x20'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipNodeOpen", alertstate="firing", severity="critical", job="kvgossip", members="n3"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipAccountsIgnored", alertstate="firing", severity="critical", job="kvgossip", members="n4"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 16m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipNodeOpen", alertstate="firing", severity="critical", job="kvgossip", members="n3"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipAccountsIgnored", alertstate="firing", severity="critical", job="kvgossip", members="n4"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipAccountsDiffer", alertstate="firing", severity="warning", job="kvgossip", members="n5, n6"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipAccountsWaiting", alertstate="firing", severity="warning", job="kvgossip", kind="suspended", members="n7"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipAccountsWaiting", alertstate="firing", severity="warning", job="kvgossip", kind="blocked", members="n1"}'
            value: 1
  - name: a rolling restart takes each pod away for up to three scrapes
    interval: 1m
    input_series:
      - series: 'up{job="kvgossip",instance="kvgossip-0.kvgossip-peers.kvgossip.svc:7700"}'
        values: '1 0 0 0 1+0x10'
      - series: 'up{job="kvgossip",instance="kvgossip-1.kvgossip-peers.kvgossip.svc.cluster.local:7700"}'
        values: '1+0x4 0 0 0 1+0x6'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 7m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 8m
        exp_samples: []
  - name: a host is reported after one minute, and a lost or Pending pod after three
    interval: 1m
    input_series:
      - series: 'up{job="kvgossip",instance="n1:7700"}'
        values: '1 0+0x10'
      - series: 'up{job="kvgossip",instance="lost.peers.kv.svc:7700"}'
        values: '1 0+0x10'
      - series: 'up{job="kvgossip",instance="new.peers.kv.svc:7700"}'
        values: '_ 0+0x10'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2m
        exp_samples:
          - &host_down
            labels: 'ALERTS{alertname="KvgossipNodeDown", alertstate="firing", severity="critical", job="kvgossip", instance="n1:7700"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples: [*host_down]
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m
        exp_samples:
          - *host_down
          - labels: 'ALERTS{alertname="KvgossipNodeDown", alertstate="firing", severity="critical", platform="kubernetes", job="kvgossip", instance="lost.peers.kv.svc:7700"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipNodeDown", alertstate="firing", severity="critical", platform="kubernetes", job="kvgossip", instance="new.peers.kv.svc:7700"}'
            value: 1
  - name: a node of a second job does not answer
    interval: 1m
    input_series:
      - series: 'up{job="kvgossip",instance="n1"}'
        values: '1+0x10'
      - series: 'up{job="kvgossip-staging",instance="n1"}'
        values: '1 0+0x10'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipNodeDown", alertstate="firing", severity="critical", job="kvgossip-staging", instance="n1"}'
            value: 1
  - name: discovery has never found a target
    interval: 1m
    input_series: []
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipTargetsMissing", alertstate="firing", severity="critical", job="kvgossip"}'
            value: 1
  - name: nodes are scraped under an unrelated job name
    interval: 1m
    input_series:
      - series: 'kvgossip_ready{job="store",instance="n1"}'
        values: '1+0x10'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples: []
  - name: the only cluster loses its targets briefly, and then for good
    interval: 1m
    input_series:
      - series: 'up{job="kvgossip",instance="n1"}'
        values: '1 stale _ 1 1 stale'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 9m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipTargetsMissing", alertstate="firing", severity="critical", job="kvgossip"}'
            value: 1
  - name: two clusters lose all targets, and a third replaces one
    interval: 1m
    input_series:
      - series: 'up{job="kvgossip",cluster="a",instance="n1"}'
        values: '1 1 stale'
      - series: 'up{job="kvgossip-staging",instance="n1"}'
        values: '1 1 stale'
      - series: 'up{job="kvgossip",cluster="b",instance="n1"}'
        values: '1 1 stale'
      - series: 'up{job="kvgossip",cluster="b",instance="n2"}'
        values: '_ _ 1+0x10'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 6m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipTargetsMissing", alertstate="firing", severity="critical", job="kvgossip", cluster="a"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipTargetsMissing", alertstate="firing", severity="critical", job="kvgossip-staging"}'
            value: 1
  - name: a lost cluster is reported for seven days beside another one
    interval: 1h
    input_series:
      - series: 'up{job="kvgossip",cluster="a",instance="n1"}'
        values: '1'
      - series: 'up{job="kvgossip",cluster="b",instance="n1"}'
        values: '1+0x171'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 167h
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipTargetsMissing", alertstate="firing", severity="critical", job="kvgossip", cluster="a"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 170h
        exp_samples: []
  - name: the loss of the only cluster is reported without a limit
    interval: 1h
    input_series:
      - series: 'up{job="kvgossip",instance="n1"}'
        values: '1'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 167h
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipTargetsMissing", alertstate="firing", severity="critical", job="kvgossip"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 169h
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipTargetsMissing", alertstate="firing", severity="critical", job="kvgossip"}'
            value: 1
  - name: a namesake in another cluster neither raises nor silences an alert
    interval: 1m
    input_series:
      - series: 'kvgossip_ready{job="kvgossip",cluster="a",instance="n1"}'
        values: '0+0x20'
      - series: 'kvgossip_ready{job="kvgossip",cluster="b",instance="n1"}'
        values: '1+0x20'
      - series: 'kvgossip_trouble{job="kvgossip",cluster="a",instance="n1",kind="data-incomplete"}'
        values: '0+0x20'
      - series: 'kvgossip_trouble{job="kvgossip",cluster="b",instance="n1",kind="data-incomplete"}'
        values: '1+0x20'
      - series: 'kvgossip_joined{job="kvgossip",cluster="a",instance="n1"}'
        values: '0+0x20'
      - series: 'kvgossip_joined{job="kvgossip",cluster="b",instance="n1"}'
        values: '1+0x20'
      - series: 'kvgossip_seeds{job="kvgossip",cluster="a",instance="n1",state="unreachable"}'
        values: '1+0x20'
      - series: 'kvgossip_seeds{job="kvgossip",cluster="b",instance="n1",state="unreachable"}'
        values: '0+0x20'
      - series: 'kvgossip_read_only{job="kvgossip",cluster="a",instance="n1"}'
        values: '1+0x20'
      - series: 'kvgossip_read_only{job="kvgossip",cluster="b",instance="n1"}'
        values: '0+0x20'
      - series: 'kvgossip_trouble{job="kvgossip",cluster="a",instance="n1",kind="disk-stalled"}'
        values: '0+0x20'
      - series: 'kvgossip_trouble{job="kvgossip",cluster="b",instance="n1",kind="disk-stalled"}'
        values: '1+0x20'
      - series: 'kvgossip_exchanges_completed_total{job="kvgossip",cluster="a",instance="n1"}'
        values: '0+0x20'
      - series: 'kvgossip_exchanges_completed_total{job="kvgossip",cluster="b",instance="n1"}'
        values: '0+6x20'
      - series: 'kvgossip_members{job="kvgossip",cluster="a",instance="n1",state="alive"}'
        values: '1+0x20'
      - series: 'kvgossip_members{job="kvgossip",cluster="b",instance="n1",state="alive"}'
        values: '2+0x20'
      - series: 'kvgossip_members{job="kvgossip",cluster="a",instance="n1",state="down"}'
        values: '1+0x20'
      - series: 'kvgossip_members{job="kvgossip",cluster="b",instance="n1",state="down"}'
        values: '0+0x20'
      - series: 'kvgossip_member_up{job="kvgossip",cluster="a",instance="n1",member="n2",replica_id="2"}'
        values: '0+0x20'
      - series: 'kvgossip_member_up{job="kvgossip",cluster="b",instance="n1",member="n2",replica_id="2"}'
        values: '1+0x20'
      - series: 'kvgossip_suspicions_total{job="kvgossip",cluster="a",instance="n1"}'
        values: '0+5x20'
      - series: 'kvgossip_suspicions_total{job="kvgossip",cluster="b",instance="n1"}'
        values: '0+0x20'
      - series: 'kvgossip_last_backup_timestamp_seconds{job="kvgossip",cluster="a",instance="n1"}'
        values: '-200000+0x20'
      - series: 'kvgossip_last_backup_timestamp_seconds{job="kvgossip",cluster="b",instance="n1"}'
        values: '1+0x20'
      - series: 'kvgossip_root{job="kvgossip",cluster="a",instance="n1"}'
        values: '1000+0x20'
      - series: 'kvgossip_root{job="kvgossip",cluster="b",instance="n1"}'
        values: '2000+0x20'
      - series: 'kvgossip_writes_total{job="kvgossip",cluster="a",instance="n1",result="written"}'
        values: '5+0x20'
      - series: 'kvgossip_writes_total{job="kvgossip",cluster="b",instance="n1",result="written"}'
        values: '5+0x20'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 18m
        exp_samples:
          - labels: 'ALERTS{alertname="KvgossipNotReady", alertstate="firing", severity="critical", job="kvgossip", cluster="a", instance="n1"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipNotJoined", alertstate="firing", severity="critical", job="kvgossip", cluster="a", instance="n1"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipReadOnly", alertstate="firing", severity="critical", job="kvgossip", cluster="a", instance="n1"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipNodeDown", alertstate="firing", severity="critical", source="gossip", job="kvgossip", cluster="a", member="n2", replica_id="2"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipBackupMissing", alertstate="firing", severity="warning", job="kvgossip", cluster="a"}'
            value: 1
          - labels: 'ALERTS{alertname="KvgossipDiskStalled", alertstate="firing", severity="critical", job="kvgossip", cluster="b", instance="n1", kind="disk-stalled"}'
            value: 1
  - name: a node is open or outdated for only one scrape
    interval: 1m
    input_series:
      - *scraped
      - series: 'kvgossip_account_warnings{job="kvgossip",instance="n1",kind="open",members="n3"}'
        values: '_ 1 stale'
      - series: 'kvgossip_account_warnings{job="kvgossip",instance="n1",kind="outdated",members="n4"}'
        values: '_ 1 stale'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2m
        exp_samples: []
