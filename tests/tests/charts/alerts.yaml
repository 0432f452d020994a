# promtool test rules: series as the pods of cluster `demo` in namespace `ns` give them, and which alerts must fire.
# The series of another cluster beside it must fire nothing.
rule_files: [rules.yaml]
evaluation_interval: 1m
tests:
  - name: a cluster in good health, beside another that is not
    interval: 1m
    input_series:
      - {series: 'kvasir_operator_hibernated{kvcluster="ns/demo"}', values: '0x300'}
      - {series: 'kvasir_ring_partitions{namespace="ns",kvasir_dev_cluster="demo",pod="a",state="no_owner"}', values: '0x120'}
      - {series: 'kvasir_ring_partitions{namespace="ns",kvasir_dev_cluster="demo",pod="a",state="under_replicated"}', values: '0x120'}
      - {series: 'kvasir_ring_partitions{namespace="ns",kvasir_dev_cluster="other",pod="b",state="no_owner"}', values: '5x120'}
      - {series: 'kvasir_requests_total{namespace="ns",kvasir_dev_cluster="demo",pod="a",class="2xx"}', values: '0+1000x120'}
      - {series: 'kvasir_requests_total{namespace="ns",kvasir_dev_cluster="demo",pod="a",class="5xx"}', values: '0+1x120'}
      - {series: 'kvasir_disk_free_bytes{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '100000000000x120'}
      - {series: 'kvasir_disk_size_bytes{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '200000000000x120'}
      - {series: 'kvasir_disk_full{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '0x120'}
      - {series: 'kvasir_disk_full{namespace="ns",kvasir_dev_cluster="other",pod="b"}', values: '1x120'}
      - {series: 'kvasir_storage_failures_total{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '3x120'}
      - {series: 'kvasir_node_info{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '1x120'}
      - {series: 'kvasir_node_unfit{namespace="ns",kvasir_dev_cluster="demo",pod="a",reason="starting"}', values: '1x120'}
      - {series: 'kvasir_storage_log_wait_seconds{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '0.2x120'}
      - {series: 'kvasir_storage_log_wait_seconds{namespace="ns",kvasir_dev_cluster="other",pod="b"}', values: '60x120'}
      - {series: 'kvasir_operations{namespace="ns",kvasir_dev_cluster="demo",pod="a",state="failed"}', values: '0x120'}
      - {series: 'kvasir_operations{namespace="ns",kvasir_dev_cluster="demo",pod="a",state="running"}', values: '1x120'}
      - {series: 'kvasir_operations{namespace="ns",kvasir_dev_cluster="other",pod="b",state="failed"}', values: '1x120'}
      - {series: 'kvasir_ring_epoch{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '4x120'}
      - {series: 'kvasir_ring_epoch{namespace="ns",kvasir_dev_cluster="demo",pod="b"}', values: '4x120'}
      - {series: 'kvasir_tls_expiry_timestamp_seconds{namespace="ns",kvasir_dev_cluster="demo",pod="a",kind="own"}', values: '2000000x120'}
      - {series: 'kvasir_tls_reload_failed{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '0x120'}
      - {series: 'kvasir_operator_backup_overdue{kvcluster="ns/demo",schedule="nightly"}', values: '0x120'}
      - {series: 'kvasir_operator_backup_overdue{kvcluster="ns/other",schedule="nightly"}', values: '1x120'}
    promql_expr_test:
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 2h, exp_samples: [{labels: '{}', value: 0}]}
  - name: a disk that failed between two scrapes, and a disk that fills fast with much room left
    interval: 1m
    input_series:
      - {series: 'kvasir_operator_hibernated{kvcluster="ns/demo"}', values: '0x300'}
      - {series: 'kvasir_node_info{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '1x120'}
      - {series: 'kvasir_storage_failures_total{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '0x90 _x5 1x30'}
      - {series: 'kvasir_disk_free_bytes{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '90000000000-500000000x120'}
      - {series: 'kvasir_disk_size_bytes{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '100000000000x120'}
    promql_expr_test:
      - {expr: 'count by (alertname, alertstate) (ALERTS)', eval_time: 2h, exp_samples: [{labels: '{alertname="KvasirStorageFailed", alertstate="firing"}', value: 1}]}
  - name: Redis commands that are refused once or often, beside old refusals and the probes of clients
    interval: 1m
    input_series:
      - {series: 'kvasir_redis_refusals_total{namespace="ns",kvasir_dev_cluster="demo",pod="a",command="eval",reason="several_keys"}', values: '0+5x120'}
      - {series: 'kvasir_redis_refusals_total{namespace="ns",kvasir_dev_cluster="demo",pod="a",command="zadd",reason="unsupported"}', values: '_x100 1x20'}
      - {series: 'kvasir_redis_refusals_total{namespace="ns",kvasir_dev_cluster="demo",pod="a",command="sadd",reason="limit"}', values: '7x120'}
      - {series: 'kvasir_redis_refusals_total{namespace="ns",kvasir_dev_cluster="demo",pod="a",command="client",reason="unsupported"}', values: '0+5x120'}
    promql_expr_test:
      - expr: 'count by (alertname, command) (ALERTS{alertstate="firing",command!=""})'
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="KvasirRedisRefusals", command="eval"}', value: 1}
          - {labels: '{alertname="KvasirRedisRefusals", command="zadd"}', value: 1}
  - name: a clock that is behind, beside one that is nearly right and one that was wrong briefly
    interval: 1m
    input_series:
      - {series: 'kvasir_clock_offset_seconds{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '-45x120'}
      - {series: 'kvasir_clock_offset_seconds{namespace="ns",kvasir_dev_cluster="demo",pod="b"}', values: '0.2x120'}
      - {series: 'kvasir_clock_offset_seconds{namespace="ns",kvasir_dev_cluster="demo",pod="c"}', values: '0x117 9x2'}
      - {series: 'kvasir_clock_offset_seconds{namespace="ns",kvasir_dev_cluster="other",pod="d"}', values: '9x120'}
    alert_rule_test:
      - eval_time: 2h
        alertname: KvasirClockWrong
        exp_alerts:
          - exp_labels: {severity: warning, cluster: ns/demo, pod: a}
            exp_annotations:
              summary: 'the clock of a is 45s off the cluster time'
              description: 'Synchronize the clock of its machine. TTLs and locks are unaffected only while the wrong clocks are a minority.'
  - name: a reclaim backlog that grows
    interval: 1m
    input_series:
      - {series: 'kvasir_operator_hibernated{kvcluster="ns/demo"}', values: '0x300'}
      - {series: 'kvasir_node_info{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '1x300'}
      - {series: 'kvasir_reclaim_backlog_bytes{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '0+2000000x300'}
    promql_expr_test:
      - {expr: 'count by (alertname, alertstate) (ALERTS)', eval_time: 5h, exp_samples: [{labels: '{alertname="KvasirReclaimBacklogGrowing", alertstate="firing"}', value: 1}]}
  - name: a large reclaim backlog that is erased after each scan, and one that stays the same
    interval: 4m
    input_series:
      - {series: 'kvasir_operator_hibernated{kvcluster="ns/demo"}', values: '0x300'}
      - {series: 'kvasir_node_info{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '1x80'}
      - {series: 'kvasir_reclaim_backlog_bytes{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '0+1e9x9 0+2e9x9 0+3e9x9 0+4e9x9 0+5e9x9 0+6e9x9 0+7e9x9 0+8e9x9'}
      - {series: 'kvasir_reclaim_backlog_bytes{namespace="ns",kvasir_dev_cluster="demo",pod="b"}', values: '5e9x80'}
    promql_expr_test:
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 5h, exp_samples: [{labels: '{}', value: 0}]}
  - name: Redis requests fail and are slow, beside far more healthy HTTP requests
    interval: 1m
    input_series:
      - {series: 'kvasir_requests_total{namespace="ns",kvasir_dev_cluster="demo",api="http",op="get",class="2xx"}', values: '0+100000x30'}
      - {series: 'kvasir_requests_total{namespace="ns",kvasir_dev_cluster="demo",api="redis",op="get",class="2xx"}', values: '0+90x30'}
      - {series: 'kvasir_requests_total{namespace="ns",kvasir_dev_cluster="demo",api="redis",op="get",class="5xx"}', values: '0+10x30'}
      - {series: 'kvasir_request_duration_seconds_bucket{namespace="ns",kvasir_dev_cluster="demo",api="http",op="get",le="1"}', values: '0+100000x30'}
      - {series: 'kvasir_request_duration_seconds_bucket{namespace="ns",kvasir_dev_cluster="demo",api="http",op="get",le="5"}', values: '0+100000x30'}
      - {series: 'kvasir_request_duration_seconds_bucket{namespace="ns",kvasir_dev_cluster="demo",api="http",op="get",le="+Inf"}', values: '0+100000x30'}
      - {series: 'kvasir_request_duration_seconds_bucket{namespace="ns",kvasir_dev_cluster="demo",api="redis",op="get",le="1"}', values: '0+50x30'}
      - {series: 'kvasir_request_duration_seconds_bucket{namespace="ns",kvasir_dev_cluster="demo",api="redis",op="get",le="5"}', values: '0+100x30'}
      - {series: 'kvasir_request_duration_seconds_bucket{namespace="ns",kvasir_dev_cluster="demo",api="redis",op="get",le="+Inf"}', values: '0+100x30'}
    promql_expr_test:
      - expr: 'count by (alertname, api) (ALERTS{alertstate="firing",api!=""})'
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="KvasirRequestsFail", api="redis"}', value: 1}
          - {labels: '{alertname="KvasirSlow", api="redis"}', value: 1}
  - name: HTTP requests fail and are slow, beside far more healthy Redis requests
    interval: 1m
    input_series:
      - {series: 'kvasir_requests_total{namespace="ns",kvasir_dev_cluster="demo",api="redis",op="get",class="2xx"}', values: '0+100000x30'}
      - {series: 'kvasir_requests_total{namespace="ns",kvasir_dev_cluster="demo",api="http",op="get",class="2xx"}', values: '0+90x30'}
      - {series: 'kvasir_requests_total{namespace="ns",kvasir_dev_cluster="demo",api="http",op="get",class="5xx"}', values: '0+10x30'}
      - {series: 'kvasir_request_duration_seconds_bucket{namespace="ns",kvasir_dev_cluster="demo",api="redis",op="get",le="1"}', values: '0+100000x30'}
      - {series: 'kvasir_request_duration_seconds_bucket{namespace="ns",kvasir_dev_cluster="demo",api="redis",op="get",le="5"}', values: '0+100000x30'}
      - {series: 'kvasir_request_duration_seconds_bucket{namespace="ns",kvasir_dev_cluster="demo",api="redis",op="get",le="+Inf"}', values: '0+100000x30'}
      - {series: 'kvasir_request_duration_seconds_bucket{namespace="ns",kvasir_dev_cluster="demo",api="http",op="get",le="1"}', values: '0+50x30'}
      - {series: 'kvasir_request_duration_seconds_bucket{namespace="ns",kvasir_dev_cluster="demo",api="http",op="get",le="5"}', values: '0+100x30'}
      - {series: 'kvasir_request_duration_seconds_bucket{namespace="ns",kvasir_dev_cluster="demo",api="http",op="get",le="+Inf"}', values: '0+100x30'}
    promql_expr_test:
      - expr: 'count by (alertname, api) (ALERTS{alertstate="firing",api!=""})'
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="KvasirRequestsFail", api="http"}', value: 1}
          - {labels: '{alertname="KvasirSlow", api="http"}', value: 1}
  - name: everything that can be wrong
    interval: 1m
    input_series:
      - {series: 'kvasir_ring_partitions{namespace="ns",kvasir_dev_cluster="demo",pod="a",state="no_owner"}', values: '1x120'}
      - {series: 'kvasir_ring_partitions{namespace="ns",kvasir_dev_cluster="demo",pod="a",state="no_quorum"}', values: '2x120'}
      - {series: 'kvasir_ring_partitions{namespace="ns",kvasir_dev_cluster="demo",pod="a",state="unavailable"}', values: '2x120'}
      - {series: 'kvasir_ring_partitions{namespace="ns",kvasir_dev_cluster="demo",pod="a",state="under_replicated"}', values: '3x120'}
      - {series: 'kvasir_ring_partitions{namespace="ns",kvasir_dev_cluster="demo",pod="a",state="shared_machine"}', values: '3x120'}
      - {series: 'kvasir_gossip_members{namespace="ns",kvasir_dev_cluster="demo",pod="a",state="down"}', values: '1x120'}
      - {series: 'kvasir_storage_failed{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '1x120'}
      - {series: 'kvasir_node_unfit{namespace="ns",kvasir_dev_cluster="demo",pod="a",reason="other_cluster"}', values: '1x120'}
      - {series: 'kvasir_peer_goodbyes_total{namespace="ns",kvasir_dev_cluster="demo",pod="a",reason="own_id"}', values: '0+1x120'}
      - {series: 'kvasir_peer_goodbyes_total{namespace="ns",kvasir_dev_cluster="demo",pod="a",reason="other_cluster"}', values: '0+1x120'}
      - {series: 'kvasir_requests_total{namespace="ns",kvasir_dev_cluster="demo",pod="a",class="2xx"}', values: '0+90x120'}
      - {series: 'kvasir_requests_total{namespace="ns",kvasir_dev_cluster="demo",pod="a",class="5xx"}', values: '0+10x120'}
      - {series: 'kvasir_request_duration_seconds_bucket{namespace="ns",kvasir_dev_cluster="demo",pod="a",op="get",le="1"}', values: '0+50x120'}
      - {series: 'kvasir_request_duration_seconds_bucket{namespace="ns",kvasir_dev_cluster="demo",pod="a",op="get",le="5"}', values: '0+100x120'}
      - {series: 'kvasir_request_duration_seconds_bucket{namespace="ns",kvasir_dev_cluster="demo",pod="a",op="get",le="+Inf"}', values: '0+100x120'}
      - {series: 'kvasir_storage_stalls_total{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '0+5x120'}
      - {series: 'kvasir_disk_free_bytes{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '10000000000-50000000x120'}
      - {series: 'kvasir_disk_size_bytes{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '100000000000x120'}
      - {series: 'kvasir_disk_full{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '1x120'}
      - {series: 'kvasir_storage_background_errors_total{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '0+1x120'}
      - {series: 'kvasir_storage_log_wait_seconds{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '11x120'}
      - {series: 'kvasir_operations{namespace="ns",kvasir_dev_cluster="demo",pod="a",state="failed"}', values: '1x120'}
      - {series: 'kvasir_ring_epoch{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '4x120'}
      - {series: 'kvasir_ring_epoch{namespace="ns",kvasir_dev_cluster="demo",pod="b"}', values: '5x120'}
      - {series: 'kvasir_tls_expiry_timestamp_seconds{namespace="ns",kvasir_dev_cluster="demo",pod="a",kind="authority"}', values: '90000x120'}
      - {series: 'kvasir_tls_reload_failed{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '1x120'}
      - {series: 'kvasir_operator_backup_overdue{kvcluster="ns/demo",schedule="nightly"}', values: '1x120'}
      - {series: 'kvasir_access_file_stale{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '1x120'}
      - {series: 'kvasir_operator_access_invalid{kvcluster="ns/demo"}', values: '1x120'}
      - {series: 'kvasir_operator_revocation_pending_seconds{kvcluster="ns/demo"}', values: '0+60x120'}
      - {series: 'kvasir_clock_offset_seconds{namespace="ns",kvasir_dev_cluster="demo",pod="a"}', values: '45x120'}
    promql_expr_test:
      # All 29 of them: neither its nodes nor its operator are there to say what it is.
      - {expr: 'count(count by (alertname) (ALERTS{alertstate="firing"}))', eval_time: 2h, exp_samples: [{labels: '{}', value: 29}]}
    alert_rule_test:
      - eval_time: 2h
        alertname: KvasirServesNothing
        exp_alerts:
          - exp_labels: {severity: critical, cluster: ns/demo, pod: a, reason: other_cluster}
            exp_annotations:
              summary: 'a is not serving data: other_cluster'
              description: 'See `/readyz?verbose` on the node for the cause and the remedy.'
  - name: a hibernated cluster, which is resumed after an hour and does not start
    interval: 1m
    input_series:
      - {series: 'kvasir_operator_hibernated{kvcluster="ns/demo"}', values: '1x60 0x60'}
      - {series: 'kvasir_operator_hibernated{kvcluster="ns/other"}', values: '1x120'}
    promql_expr_test:
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 50m, exp_samples: [{labels: '{}', value: 0}]}
      - {expr: 'count by (alertname) (ALERTS)', eval_time: 2h, exp_samples: [{labels: '{alertname="KvasirGone"}', value: 1}]}
