# Alerting rules for Mortise. Each alert has an entry in docs/runbook.md and a test in alerts_test.yml.
# The rules assume one scrape job per cluster, whose name contains "mortise".
groups:
  - name: mortise-availability
    rules:
      - alert: MortiseShardUnavailable
        expr: max by (job) (mortise_cluster_state) == 3
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Shards have no leader or no quorum.
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#shard-unavailable
      - alert: MortiseNodeDown
        expr: max by (job) (mortise_cluster_nodes_down) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A node does not respond to its peers.
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#node-down
      - alert: MortiseShardDegraded
        expr: |
          max by (job) (mortise_cluster_shards_under_replicated + mortise_cluster_shards_lagging) > 0
          unless max by (job) (mortise_cluster_nodes_down) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Replicas are missing or behind, although all nodes are up.
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#shard-degraded
      - alert: MortiseGatewayIsolated
        expr: |
          mortise_gateway_shards - mortise_gateway_shards_led > 0
          unless on (job) max by (job) (mortise_cluster_state) == 3
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Gateway {{ $labels.instance }} cannot reach the leaders of some shards.
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#gateway-isolated
      - alert: MortiseLinkDown
        expr: mortise_gateway_nodes_relayed > 0 or mortise_node_peers_relayed > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Server {{ $labels.instance }} reaches some nodes only through a relay.
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#link-down
      - alert: MortiseFrequentElections
        expr: |
          sum by (job) (increase(mortise_node_unplanned_elections_total[15m])) > sum by (job) (mortise_node_leaders)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Shards keep losing their leaders.
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#frequent-elections
      - alert: MortiseScrapeFailed
        expr: up{job=~".*mortise.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}.
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#scrape-failed
      - alert: MortiseHealthMissing
        expr: absent(mortise_cluster_state)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No node reports the health of the cluster.
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#health-missing
  - name: mortise-resources
    rules:
      - alert: MortiseDiskFull
        expr: mortise_node_low_on_space == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: The disk of {{ $labels.instance }} is nearly full; its leaders reject new locks.
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#disk-full
      - alert: MortiseDiskFilling
        expr: predict_linear(mortise_node_disk_free_bytes[1h], 4 * 3600) < 256 * 2^20
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} will be full within four hours.
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#disk-filling
      - alert: MortiseDiskStalled
        expr: max_over_time(mortise_node_disk_stalled_seconds[5m]) > 5
        labels: {severity: critical}
        annotations:
          summary: The disk of {{ $labels.instance }} stopped responding.
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#disk-stalled
      - alert: MortiseSlowDisk
        expr: histogram_quantile(0.99, rate(mortise_node_sync_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The p99 fsync latency of {{ $labels.instance }} exceeds 250 ms.
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#slow-disk
      - alert: MortiseCertificateExpiring
        expr: |
          mortise_tls_expiry_timestamp_seconds - time() < clamp_max(mortise_tls_lifetime_seconds / 4, 14 * 86400)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The certificate in tls.{{ $labels.file }} of {{ $labels.instance }} expires soon.
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#certificate-expiring
      - alert: MortiseReloadFailed
        expr: mortise_reload_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The files of {{ $labels.setting }} on {{ $labels.instance }} are invalid.
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#reload-failed
  - name: mortise-traffic
    rules:
      - alert: MortiseLeasesExpiring
        expr: sum by (job) (rate(mortise_node_expired_total[5m])) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Clients lose their locks because their leases expire.
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#leases-expiring
      - alert: MortiseOverloaded
        expr: rate(mortise_node_rejected_total[5m]) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects requests for lack of capacity."
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#overloaded
      - alert: MortiseSlowGrants
        expr: |
          histogram_quantile(0.99, sum by (job, tier, le) (rate(mortise_gateway_grant_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The p99 latency of granting a free {{ $labels.tier }} lock exceeds 500 ms.
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#slow-grants
      - alert: MortiseHotName
        expr: sum by (job) (rate(mortise_node_quota_rejected_total[5m])) > 5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Shard leaders reject requests that exceed a quota, usually that of one lock.
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#hot-name
      - alert: MortiseClientThrottled
        expr: |
          sum by (job, limit) (rate(mortise_gateway_quota_rejected_total{limit=~"(client|prefix)_.*"}[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Gateways reject requests that exceed the quota {{ $labels.limit }}.
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#client-throttled
  - name: mortise-maintenance
    rules:
      - alert: MortiseVersionSkew
        expr: count by (job) (count by (job, version) (mortise_node_info)) > 1
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: The nodes have run different versions for six hours.
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#version-skew
      - alert: MortiseBalancerPaused
        expr: max by (job) (mortise_cluster_balancer_paused) == 1
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: The balancer has been paused for six hours, so failed nodes are not repaired.
          runbook_url: https://github.com/mortise-lock/mortise/blob/main/docs/runbook.md#balancer-paused
