# Run with `promtool test rules alerts_test.yml`. Each alert is silent at the first time and fires at the second.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: 'mortise_cluster_state{job="mortise", instance="n1"}'
        values: 2x19 3x40
    alert_rule_test:
      - {alertname: MortiseShardUnavailable, eval_time: 20m}
      - alertname: MortiseShardUnavailable
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: mortise, severity: critical}
            exp_annotations:
              summary: Shards have no leader or no quorum.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#shard-unavailable
  - interval: 1m
    input_series:
      - series: 'mortise_cluster_nodes_down{job="mortise", instance="n1"}'
        values: 0x19 1x40
    alert_rule_test:
      - {alertname: MortiseNodeDown, eval_time: 21m}
      - alertname: MortiseNodeDown
        eval_time: 22m
        exp_alerts:
          - exp_labels: {job: mortise, severity: warning}
            exp_annotations:
              summary: A node does not respond to its peers.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#node-down
  - interval: 1m
    input_series:
      - series: 'mortise_gateway_nodes_relayed{job="mortise", instance="n1"}'
        values: 0x60
      - series: 'mortise_node_peers_relayed{job="mortise", instance="n1"}'
        values: 0x19 1x40
    alert_rule_test:
      - {alertname: MortiseLinkDown, eval_time: 21m}
      - alertname: MortiseLinkDown
        eval_time: 22m
        exp_alerts:
          - exp_labels: {job: mortise, instance: n1, severity: warning}
            exp_annotations:
              summary: Server n1 reaches some nodes only through a relay.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#link-down
  - interval: 1m
    input_series:
      - series: 'mortise_cluster_shards_under_replicated{job="mortise", instance="n1"}'
        values: 1x60
      - series: 'mortise_cluster_shards_lagging{job="mortise", instance="n1"}'
        values: 0x60
      - series: 'mortise_cluster_nodes_down{job="mortise", instance="n1"}'
        values: 1x19 0x40
    alert_rule_test:
      - {alertname: MortiseShardDegraded, eval_time: 34m}
      - alertname: MortiseShardDegraded
        eval_time: 35m
        exp_alerts:
          - exp_labels: {job: mortise, severity: warning}
            exp_annotations:
              summary: Replicas are missing or behind, although all nodes are up.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#shard-degraded
  - interval: 1m
    input_series:
      - series: 'mortise_gateway_shards{job="mortise", instance="n1"}'
        values: 6x60
      - series: 'mortise_gateway_shards_led{job="mortise", instance="n1"}'
        values: 4x60
      - series: 'mortise_cluster_state{job="mortise", instance="n1"}'
        values: 3x19 1x40
    alert_rule_test:
      - {alertname: MortiseGatewayIsolated, eval_time: 21m}
      - alertname: MortiseGatewayIsolated
        eval_time: 22m
        exp_alerts:
          - exp_labels: {job: mortise, instance: n1, severity: warning}
            exp_annotations:
              summary: Gateway n1 cannot reach the leaders of some shards.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#gateway-isolated
  - interval: 1m
    input_series:
      - series: 'mortise_node_unplanned_elections_total{job="mortise", instance="n1"}'
        values: 0x4 2x15 3+1x39
      - series: 'mortise_node_leaders{job="mortise", instance="n1"}'
        values: 6x60
    alert_rule_test:
      - {alertname: MortiseFrequentElections, eval_time: 25m}
      - alertname: MortiseFrequentElections
        eval_time: 35m
        exp_alerts:
          - exp_labels: {job: mortise, severity: warning}
            exp_annotations:
              summary: Shards keep losing their leaders.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#frequent-elections
  - interval: 1m
    input_series:
      - series: 'up{job="mortise", instance="n1"}'
        values: 1x19 0x40
      - series: 'up{job="other"}'
        values: 0x60
    alert_rule_test:
      - {alertname: MortiseScrapeFailed, eval_time: 21m}
      - alertname: MortiseScrapeFailed
        eval_time: 22m
        exp_alerts:
          - exp_labels: {job: mortise, instance: n1, severity: warning}
            exp_annotations:
              summary: Prometheus cannot scrape n1.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#scrape-failed
  - interval: 1m
    input_series:
      - series: 'mortise_cluster_state{job="mortise", instance="n1"}'
        values: 1x19 stale
    alert_rule_test:
      - {alertname: MortiseHealthMissing, eval_time: 24m}
      - alertname: MortiseHealthMissing
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No node reports the health of the cluster.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#health-missing
  - interval: 1m
    input_series:
      - series: 'mortise_node_low_on_space{job="mortise", instance="n1"}'
        values: 0x19 1x40
    alert_rule_test:
      - {alertname: MortiseDiskFull, eval_time: 20m}
      - alertname: MortiseDiskFull
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: mortise, instance: n1, severity: critical}
            exp_annotations:
              summary: The disk of n1 is nearly full; its leaders reject new locks.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#disk-full
  - interval: 1m
    input_series:
      - series: 'mortise_node_disk_free_bytes{job="mortise", instance="n1"}'
        values: 4000000000-50000000x60
      - series: 'mortise_node_disk_free_bytes{job="mortise", instance="n2"}'
        values: 4000000000-1000000x60
    alert_rule_test:
      - {alertname: MortiseDiskFilling, eval_time: 10m}
      - alertname: MortiseDiskFilling
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: mortise, instance: n1, severity: warning}
            exp_annotations:
              summary: The disk of n1 will be full within four hours.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#disk-filling
  - interval: 1m
    input_series:
      - series: 'mortise_node_disk_stalled_seconds{job="mortise", instance="n1"}'
        values: 0x9 3 0x8 20 0x40
    alert_rule_test:
      - {alertname: MortiseDiskStalled, eval_time: 19m}
      - alertname: MortiseDiskStalled
        eval_time: 22m
        exp_alerts:
          - exp_labels: {job: mortise, instance: n1, severity: critical}
            exp_annotations:
              summary: The disk of n1 stopped responding.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#disk-stalled
  - interval: 1m
    input_series:
      - series: 'mortise_node_sync_seconds_bucket{job="mortise", instance="n1", le="0.128"}'
        values: 0+600x20 12000x40
      - series: 'mortise_node_sync_seconds_bucket{job="mortise", instance="n1", le="0.512"}'
        values: 0+600x60
      - series: 'mortise_node_sync_seconds_bucket{job="mortise", instance="n1", le="+Inf"}'
        values: 0+600x60
    alert_rule_test:
      - {alertname: MortiseSlowDisk, eval_time: 25m}
      - alertname: MortiseSlowDisk
        eval_time: 35m
        exp_alerts:
          - exp_labels: {job: mortise, instance: n1, severity: warning}
            exp_annotations:
              summary: The p99 fsync latency of n1 exceeds 250 ms.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#slow-disk
  - interval: 1m
    input_series:
      - series: 'mortise_tls_expiry_timestamp_seconds{job="mortise", instance="n1", file="cert_file"}'
        values: 1210800x60
      - series: 'mortise_tls_lifetime_seconds{job="mortise", instance="n1", file="cert_file"}'
        values: 31536000x60
      - series: 'mortise_tls_expiry_timestamp_seconds{job="mortise", instance="n2", file="cert_file"}'
        values: 40000x60
      - series: 'mortise_tls_lifetime_seconds{job="mortise", instance="n2", file="cert_file"}'
        values: 86400x60
    alert_rule_test:
      - {alertname: MortiseCertificateExpiring, eval_time: 20m}
      - alertname: MortiseCertificateExpiring
        eval_time: 30m
        exp_alerts:
          - exp_labels: {job: mortise, instance: n1, file: cert_file, severity: warning}
            exp_annotations:
              summary: The certificate in tls.cert_file of n1 expires soon.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#certificate-expiring
  - interval: 1m
    input_series:
      - series: 'mortise_reload_failed{job="mortise", instance="n1", setting="tls"}'
        values: 0x19 1x40
    alert_rule_test:
      - {alertname: MortiseReloadFailed, eval_time: 24m}
      - alertname: MortiseReloadFailed
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: mortise, instance: n1, setting: tls, severity: warning}
            exp_annotations:
              summary: The files of tls on n1 are invalid.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#reload-failed
  - interval: 1m
    input_series:
      - series: 'mortise_node_expired_total{job="mortise", instance="n1"}'
        values: 0+3x20 660+600x39
    alert_rule_test:
      - {alertname: MortiseLeasesExpiring, eval_time: 22m}
      - alertname: MortiseLeasesExpiring
        eval_time: 30m
        exp_alerts:
          - exp_labels: {job: mortise, severity: warning}
            exp_annotations:
              summary: Clients lose their locks because their leases expire.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#leases-expiring
  - interval: 1m
    input_series:
      - series: 'mortise_node_rejected_total{job="mortise", instance="n1"}'
        values: 0x20 600+600x39
    alert_rule_test:
      - {alertname: MortiseOverloaded, eval_time: 22m}
      - alertname: MortiseOverloaded
        eval_time: 30m
        exp_alerts:
          - exp_labels: {job: mortise, instance: n1, severity: warning}
            exp_annotations:
              summary: n1 rejects requests for lack of capacity.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#overloaded
  - interval: 1m
    input_series:
      - series: 'mortise_gateway_grant_seconds_bucket{job="mortise", instance="n1", tier="strict", le="0.256"}'
        values: 0+600x20 12000x40
      - series: 'mortise_gateway_grant_seconds_bucket{job="mortise", instance="n1", tier="strict", le="1.024"}'
        values: 0+600x60
      - series: 'mortise_gateway_grant_seconds_bucket{job="mortise", instance="n1", tier="strict", le="+Inf"}'
        values: 0+600x60
    alert_rule_test:
      - {alertname: MortiseSlowGrants, eval_time: 25m}
      - alertname: MortiseSlowGrants
        eval_time: 35m
        exp_alerts:
          - exp_labels: {job: mortise, tier: strict, severity: warning}
            exp_annotations:
              summary: The p99 latency of granting a free strict lock exceeds 500 ms.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#slow-grants
  - interval: 1m
    input_series:
      - series: 'mortise_node_quota_rejected_total{job="mortise", instance="n1"}'
        values: 0x20 600+600x39
    alert_rule_test:
      - {alertname: MortiseHotName, eval_time: 25m}
      - alertname: MortiseHotName
        eval_time: 35m
        exp_alerts:
          - exp_labels: {job: mortise, severity: warning}
            exp_annotations:
              summary: Shard leaders reject requests that exceed a quota, usually that of one lock.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#hot-name
  - interval: 1m
    input_series:
      - series: 'mortise_gateway_quota_rejected_total{job="mortise", instance="n1", limit="client_rate"}'
        values: 0x20 600+600x39
      - series: 'mortise_gateway_quota_rejected_total{job="mortise", instance="n1", limit="name_rate"}'
        values: 0x20 600+600x39
    alert_rule_test:
      - {alertname: MortiseClientThrottled, eval_time: 25m}
      - alertname: MortiseClientThrottled
        eval_time: 35m
        exp_alerts:
          - exp_labels: {job: mortise, limit: client_rate, severity: warning}
            exp_annotations:
              summary: Gateways reject requests that exceed the quota client_rate.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#client-throttled
  - interval: 1m
    input_series:
      - series: 'mortise_node_info{job="mortise", instance="n1", version="v1"}'
        values: 1x400
      - series: 'mortise_node_info{job="mortise", instance="n2", version="v2"}'
        values: 1x400
    alert_rule_test:
      - {alertname: MortiseVersionSkew, eval_time: 5h}
      - alertname: MortiseVersionSkew
        eval_time: 6h
        exp_alerts:
          - exp_labels: {job: mortise, severity: warning}
            exp_annotations:
              summary: The nodes have run different versions for six hours.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#version-skew
  - interval: 1m
    input_series:
      - series: 'mortise_cluster_balancer_paused{job="mortise", instance="n1"}'
        values: 1x400
    alert_rule_test:
      - {alertname: MortiseBalancerPaused, eval_time: 5h}
      - alertname: MortiseBalancerPaused
        eval_time: 6h
        exp_alerts:
          - exp_labels: {job: mortise, severity: warning}
            exp_annotations:
              summary: The balancer has been paused for six hours, so failed nodes are not repaired.
              runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#balancer-paused
