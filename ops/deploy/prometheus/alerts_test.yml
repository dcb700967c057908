# These tests cover durations, several clusters and failed scrapes; ops/test/e2e has the real faults.
# Run with `promtool test rules alerts_test.yml`. Each test stages a disaster or a harmless event, and lists the alerts
# that have fired by the given time. Most have too few series to report the cluster's health, and ignore that alert.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: one of two clusters in a job loses its quorum
    interval: 1m
    input_series:
      - {series: 'mortise_cluster_state{mortise_cluster="a", instance="n1"}', values: 1x9 3x10}
      - {series: 'mortise_cluster_state{mortise_cluster="a", instance="n2"}', values: 1x9 stale}
      - {series: 'mortise_cluster_state{mortise_cluster="b", instance="m1"}', values: 1x20}
      - {series: 'mortise_cluster_info{mortise_cluster="a", cluster_name="old"}', values: 1x4 stale}
      - {series: 'mortise_cluster_info{mortise_cluster="a", cluster_name="prod"}', values: _x4 1x15}
      - {series: 'mortise_cluster_info{mortise_cluster="b", cluster_name="dev"}', values: 1x20}
    promql_expr_test:
      - eval_time: 11m
        expr: &fired |
          group by (alertname, mortise_cluster, instance) (
            last_over_time(ALERTS{alertstate="firing", alertname!="MortiseHealthMissing"}[1d]))
      - eval_time: 12m
        expr: *fired
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseShardUnavailable", mortise_cluster="a"}'}
    alert_rule_test:
      - alertname: MortiseShardUnavailable
        eval_time: 12m
        exp_alerts:
          - exp_labels: {mortise_cluster: a, severity: critical}
            exp_annotations:
              cluster_name: prod
              summary: Shards have no leader or no quorum.
              runbook_url: http://127.0.0.1:7421/ui/docs/operate/runbook.md
  - name: a node restarts, and later five nodes are scaled down to three
    interval: 1m
    input_series:
      - {series: 'mortise_cluster_shards_at_risk{mortise_cluster="a", instance="n1"}', values: 0 17 17 0 17x10}
    promql_expr_test:
      - {eval_time: 8m, expr: *fired}
    alert_rule_test:
      - alertname: MortiseNoFaultTolerance
        eval_time: 9m
        exp_alerts:
          - exp_labels: {mortise_cluster: a, severity: critical}
            exp_annotations:
              cluster_name: ""
              summary: One more failure would stop some shards.
              runbook_url: http://127.0.0.1:7421/ui/docs/operate/runbook.md
  - name: a node that is cut off does not page
    interval: 1m
    input_series:
      - {series: 'mortise_cluster_state{mortise_cluster="a", instance="n1"}', values: 1x4 3x20}
      - {series: 'mortise_cluster_state{mortise_cluster="a", instance="n2"}', values: 1x4 2x20}
      - {series: 'mortise_cluster_findings{mortise_cluster="a", instance="n1", finding="network-fault", severity="critical"}',
         values: 0x4 1x20}
    promql_expr_test:
      - {eval_time: 6m, expr: *fired}
      - eval_time: 25m
        expr: *fired
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseLastingFinding", mortise_cluster="a"}'}
  - name: two scrapes see an ordinary election
    interval: 1m
    input_series:
      - {series: 'mortise_cluster_state{mortise_cluster="a", instance="n1"}', values: 1x4 3 3 1x10}
      - {series: 'mortise_cluster_unavailable_seconds_total{mortise_cluster="a", instance="n1"}', values: 0x4 5x12}
    promql_expr_test:
      - {eval_time: 15m, expr: *fired}
  - name: an outage of 40 s lies between two scrapes
    interval: 1m
    input_series:
      - {series: 'mortise_cluster_state{mortise_cluster="a", instance="n1"}', values: 1x10}
      - {series: 'mortise_cluster_unavailable_seconds_total{mortise_cluster="a", instance="n1"}', values: 0x4 35x5}
    promql_expr_test:
      - {eval_time: 4m, expr: *fired}
      - eval_time: 5m
        expr: *fired
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseShardInterrupted", mortise_cluster="a"}'}
  - name: a node crashes every three minutes, another restarts once, and so does another program
    interval: 1m
    input_series:
      - {series: 'process_start_time_seconds{mortise_cluster="a", instance="n1"}', values: 0x2 150x2 330x2 510x2 690}
      - {series: 'process_start_time_seconds{mortise_cluster="a", instance="n3"}', values: 0x4 290x7}
      - {series: 'process_start_time_seconds{instance="web"}', values: 0+60x12}
    promql_expr_test:
      - {eval_time: 8m, expr: *fired}
      - eval_time: 12m
        expr: *fired
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseServerRestarting", mortise_cluster="a", instance="n1"}'}
  - name: all standalone gateways leave service discovery
    interval: 1m
    input_series:
      - {series: 'mortise_node_gateway_streams{mortise_cluster="a", instance="n1"}', values: 2x4 0x10}
      - {series: 'mortise_node_gateway_streams{mortise_cluster="a", instance="n2"}', values: 2x4 0x10}
      - {series: 'mortise_node_gateway_streams{mortise_cluster="b", instance="m1"}', values: 0x15}
      - {series: 'mortise_node_gateway_streams{mortise_cluster="b", instance="m2"}', values: 1x15}
    promql_expr_test:
      - {eval_time: 6m, expr: *fired}
      - eval_time: 7m
        expr: *fired
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseNoGateway", mortise_cluster="a"}'}
  - name: an outage excuses only the gateways of its own cluster, and a failed scrape none
    interval: 1m
    input_series:
      - {series: 'mortise_gateway_shards{mortise_cluster="a", instance="g1"}', values: 6 6 stale 6x10}
      - {series: 'mortise_gateway_shards_led{mortise_cluster="a", instance="g1"}', values: 4 4 stale 4x10}
      - {series: 'mortise_cluster_state{mortise_cluster="a", instance="n1"}', values: 1x12}
      - {series: 'mortise_gateway_shards{mortise_cluster="b", instance="g2"}', values: 6x12}
      - {series: 'mortise_gateway_shards_led{mortise_cluster="b", instance="g2"}', values: 0x12}
      - {series: 'mortise_cluster_state{mortise_cluster="b", instance="m1"}', values: 3x12}
    promql_expr_test:
      - eval_time: 4m
        expr: *fired
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseGatewayIsolated", mortise_cluster="a", instance="g1"}'}
          - {value: 1, labels: '{alertname="MortiseShardUnavailable", mortise_cluster="b"}'}
  - name: a gateway never gets a map, and another is replaced while it starts
    interval: 1m
    input_series:
      - {series: 'mortise_gateway_shards{instance="g1"}', values: 0x10}
      - {series: 'mortise_gateway_shards_led{instance="g1"}', values: 0x10}
      - {series: 'mortise_gateway_shards{instance="g2"}', values: 0 stale}
      - {series: 'mortise_gateway_shards_led{instance="g2"}', values: 0 stale}
    promql_expr_test:
      - eval_time: 10m
        expr: *fired
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseGatewayIsolated", instance="g1"}'}
  - name: one of two clusters vanishes, and the job of the other is renamed
    interval: 1m
    input_series:
      - {series: 'mortise_cluster_state{mortise_cluster="a", instance="n1"}', values: 1x4 stale}
      - {series: 'mortise_cluster_state{mortise_cluster="b", instance="m1", job="old"}', values: 1x4 stale}
      - {series: 'mortise_cluster_state{mortise_cluster="b", instance="m1", job="new"}', values: _x5 1x20}
    promql_expr_test:
      - eval_time: 9m
        expr: &missing |
          group by (alertname, mortise_cluster, namespace) (
            last_over_time(ALERTS{alertstate="firing", alertname="MortiseHealthMissing"}[1d]))
      - eval_time: 20m
        expr: *missing
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseHealthMissing", mortise_cluster="a"}'}
  - name: a cluster is never initialized, and a new node of another waits to join
    interval: 1m
    input_series:
      - {series: 'mortise_node_info{instance="n1", namespace="x"}', values: 1x10}
      - {series: 'mortise_node_info{instance="m2", namespace="y"}', values: 1x10}
      - {series: 'mortise_cluster_state{mortise_cluster="b", instance="m1", namespace="y"}', values: 1x10}
    promql_expr_test:
      - eval_time: 10m
        expr: *missing
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseHealthMissing", namespace="x"}'}
  - name: nothing is scraped
    interval: 1m
    input_series:
      - {series: 'up{instance="web"}', values: 1x10}
    promql_expr_test:
      - eval_time: 5m
        expr: *missing
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseHealthMissing"}'}
  - name: a million leases expire in one step
    interval: 1m
    input_series:
      - {series: 'mortise_node_expired_total{mortise_cluster="a", instance="n1"}', values: 0x14 1000000x15}
      - {series: 'mortise_node_expired_total{mortise_cluster="b", instance="m1"}', values: 0x30}
    promql_expr_test:
      - {eval_time: 14m, expr: *fired}
      - eval_time: 15m
        expr: *fired
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseLeasesExpiring", mortise_cluster="a"}'}
  - name: a million leases expire in one step, with scrapes every 30 s, and the node dies
    interval: 30s
    input_series:
      - {series: 'mortise_node_expired_total{mortise_cluster="a", instance="n1"}', values: 0x29 1000000 stale}
    promql_expr_test:
      - {eval_time: 14m, expr: *fired}
      - eval_time: 15m
        expr: *fired
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseLeasesExpiring", mortise_cluster="a"}'}
  - name: a million leases expire before the first scrape of a pod with a new address
    interval: 1m
    input_series:
      - {series: 'mortise_node_expired_total{mortise_cluster="a", instance="n1"}', values: 0x14 stale}
      - {series: 'mortise_node_expired_total{mortise_cluster="a", instance="n9"}', values: _x16 1000000x5}
      - {series: 'process_start_time_seconds{mortise_cluster="a", instance="n9"}', values: _x16 920x5}
    promql_expr_test:
      - {eval_time: 15m, expr: *fired}
      - eval_time: 16m
        expr: *fired
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseLeasesExpiring", mortise_cluster="a"}'}
  - name: leases expire right after a restart resets the counter
    interval: 1m
    input_series:
      - {series: 'mortise_node_expired_total{mortise_cluster="a", instance="n1"}', values: 50000x14 2000x5}
      - {series: 'process_start_time_seconds{mortise_cluster="a", instance="n1"}', values: -9999x14 870x5}
    promql_expr_test:
      - {eval_time: 14m, expr: *fired}
      - eval_time: 15m
        expr: *fired
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseLeasesExpiring", mortise_cluster="a"}'}
  - name: Prometheus begins to scrape a server with old expiries
    interval: 1m
    input_series:
      - {series: 'mortise_node_expired_total{mortise_cluster="a", instance="n1"}', values: _x5 1000000x20}
      - series: 'mortise_team_losses_total{mortise_cluster="a", instance="n1", scope="client", loss="expired", subject="t"}'
        values: _x5 1000000x20
      - {series: 'process_start_time_seconds{mortise_cluster="a", instance="n1"}', values: _x5 -9999x20}
    promql_expr_test:
      - {eval_time: 25m, expr: *fired}
  - name: one lease with a million holds expires
    interval: 1m
    input_series:
      - {series: 'mortise_node_expired_total{mortise_cluster="a", instance="n1"}', values: 0x14 1x5}
      - series: 'mortise_team_losses_total{mortise_cluster="a", instance="n1", scope="client", loss="expired", subject="t"}'
        values: 0x14 1000000x5
    promql_expr_test:
      - {eval_time: 14m, expr: *fired}
      - eval_time: 15m
        expr: *fired
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseLeasesExpiring", mortise_cluster="a"}'}
  - name: a small cluster loses all of its holds, and a large one as many
    interval: 1m
    input_series:
      - series: 'mortise_team_losses_total{mortise_cluster="a", instance="n1", scope="client", loss="expired", subject="t"}'
        values: 0x14 20x5
      - {series: 'mortise_node_holds{mortise_cluster="a", instance="n1"}', values: 20x14 0x5}
      - series: 'mortise_team_losses_total{mortise_cluster="b", instance="m1", scope="client", loss="expired", subject="t"}'
        values: 0x14 20x5
      - {series: 'mortise_node_holds{mortise_cluster="b", instance="m1"}', values: 5000x20}
    promql_expr_test:
      - {eval_time: 14m, expr: *fired}
      - eval_time: 20m
        expr: *fired
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseLeasesExpiring", mortise_cluster="a"}'}
      - eval_time: 20m
        expr: group by (mortise_cluster) (ALERTS{alertname="MortiseLeasesExpiring", severity="critical"})
        exp_samples:
          - {value: 1, labels: '{mortise_cluster="a"}'}
  - name: two Prometheus servers report the same trickle of expiries
    interval: 1m
    input_series:
      - {series: 'mortise_node_expired_total{mortise_cluster="a", instance="n1", replica="0"}', values: 0+40x30}
      - {series: 'mortise_node_expired_total{mortise_cluster="a", instance="n1", replica="1"}', values: 0+40x30}
      - series: 'mortise_team_losses_total{mortise_cluster="a", instance="n1", replica="0", scope="client", loss="expired", subject="t"}'
        values: 0+6x30
      - series: 'mortise_team_losses_total{mortise_cluster="a", instance="n1", replica="1", scope="client", loss="expired", subject="t"}'
        values: 0+6x30
      - series: 'mortise_team_losses_total{mortise_cluster="a", instance="n1", scope="prefix", loss="expired", subject="p/"}'
        values: 0+6x30
    promql_expr_test:
      - {eval_time: 30m, expr: *fired}
  - name: Redis is down, so that no fast grant is slow; a few strict acquires fail in another cluster
    interval: 1m
    input_series:
      - {series: 'mortise_cluster_findings{mortise_cluster="a", finding="requests-failing"}', values: 0x4 1x10}
      - {series: 'mortise_cluster_findings{mortise_cluster="b", finding="requests-failing"}', values: 1x15}
      - series: 'mortise_team_acquires_total{mortise_cluster="a", instance="n1", scope="client", tier="fast", result="failed"}'
        values: 0x4 60+60x10
      - series: 'mortise_team_acquires_total{mortise_cluster="a", instance="n1", scope="client", tier="strict", result="granted"}'
        values: 0+9000x15
      - series: 'mortise_team_acquires_total{mortise_cluster="b", instance="m1", scope="client", tier="strict", result="failed"}'
        values: 0+60x15
      - series: 'mortise_team_acquires_total{mortise_cluster="b", instance="m1", scope="client", tier="strict", result="granted"}'
        values: 0+9000x15
    promql_expr_test:
      - {eval_time: 10m, expr: *fired}
      - eval_time: 15m
        expr: *fired
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseAcquiresFailing", mortise_cluster="a"}'}
  - name: a team keeps using a session that has ended
    interval: 1m
    input_series:
      - {series: 'mortise_team_acquires_total{mortise_cluster="a", scope="client", result="failed"}', values: 0+60x15}
      - {series: 'mortise_cluster_findings{mortise_cluster="a", finding="requests-failing"}', values: 0x15}
    promql_expr_test:
      - {eval_time: 15m, expr: *fired}
  - name: one critical finding lasts, and another ends after four minutes
    interval: 1m
    input_series:
      - {series: 'mortise_cluster_findings{mortise_cluster="a", severity="critical"}', values: 1x10}
      - {series: 'mortise_cluster_findings{mortise_cluster="b", severity="critical"}', values: 1x3 0x6}
    promql_expr_test:
      - eval_time: 10m
        expr: *fired
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseOutageImminent", mortise_cluster="a"}'}
  - name: grants are slow in a small cluster, next to a busy one
    interval: 1m
    input_series:
      - {series: 'mortise_gateway_grant_seconds_bucket{mortise_cluster="a", instance="n1", le="1.024"}', values: 0x15}
      - series: 'mortise_gateway_grant_seconds_bucket{mortise_cluster="a", instance="n1", le="2.048"}'
        values: 0+60x15
      - {series: 'mortise_gateway_grant_seconds_bucket{mortise_cluster="a", instance="n1", le="+Inf"}', values: 0+60x15}
      - series: 'mortise_gateway_grant_seconds_bucket{mortise_cluster="b", instance="m1", le="1.024"}'
        values: 0+90000x15
      - series: 'mortise_gateway_grant_seconds_bucket{mortise_cluster="b", instance="m1", le="2.048"}'
        values: 0+90000x15
      - series: 'mortise_gateway_grant_seconds_bucket{mortise_cluster="b", instance="m1", le="+Inf"}'
        values: 0+90000x15
    promql_expr_test:
      - {eval_time: 10m, expr: *fired}
      - eval_time: 11m
        expr: *fired
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseSlowGrants", mortise_cluster="a"}'}
  - name: the balancer stays paused while all pods change their addresses
    interval: 5m
    input_series:
      - {series: 'mortise_cluster_findings{finding="maintenance-unfinished", mortise_cluster="a", instance="n1"}',
         values: 1x40 stale}
      - {series: 'mortise_cluster_findings{finding="maintenance-unfinished", mortise_cluster="a", instance="n9"}',
         values: _x42 1x40}
      - {series: 'mortise_cluster_findings{finding="maintenance-unfinished", mortise_cluster="b", instance="m1"}',
         values: 0x80}
    promql_expr_test:
      - {eval_time: 359m, expr: *fired}
      - eval_time: 360m
        expr: *fired
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseMaintenanceUnfinished", mortise_cluster="a"}'}
  - name: one node stays slow and another recovers
    interval: 1m
    input_series:
      - {series: 'mortise_cluster_findings{mortise_cluster="a", finding="node-slow"}', values: 1x20}
      - {series: 'mortise_cluster_findings{mortise_cluster="b", finding="node-slow"}', values: 1x13 0x6}
    promql_expr_test:
      - eval_time: 20m
        expr: *fired
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseLastingFinding", mortise_cluster="a"}'}
  - name: a move is canceled and retried under changing meta leaders, and another waits for a large snapshot
    interval: 1m
    input_series:
      - series: 'mortise_cluster_findings{mortise_cluster="a", instance="n1", finding="operation-stuck"}'
        values: 1 1 0 0 0 1 1 0x15
      - series: 'mortise_cluster_findings{mortise_cluster="a", instance="n2", finding="operation-stuck"}'
        values: 0x9 1 1 0 0 0 1 1 0x5
      - {series: 'mortise_cluster_findings{mortise_cluster="b", finding="operation-stuck"}', values: 1 1 0x20}
    promql_expr_test:
      - eval_time: 20m
        expr: *fired
        exp_samples:
          - {value: 1, labels: '{alertname="MortiseLastingFinding", mortise_cluster="a"}'}
