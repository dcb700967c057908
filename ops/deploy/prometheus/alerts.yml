# Alerting rules for Mortise. They report symptoms, and leave the causes to mortise cluster diagnose. Each alert is
# listed in docs/operate/runbook.md, and fires on a real fault in ops/test/e2e. The rules need scrape and evaluation
# intervals of at most a minute, and follow these conventions:
#
# - Servers add the label mortise_cluster, so jobs may have any name and any number of clusters. Aggregations also keep
#   cluster, namespace and job, for routing.
# - The console serves the runbook. Its address is Prometheus's external label console_url.
# - The cluster's name is an annotation, because a label would change with mortise cluster rename.
# - A sum with a threshold first takes the maximum by instance, so that redundant Prometheus servers count once.
# - A brief event is read from a counter and has no `for`, because it can begin and end between two scrapes.
# - A server's gauge is read over 3m, because one failed scrape would otherwise restart the `for`.
# - A range prolongs a finding, so the `for` is the finding's minimum duration plus the range.
groups:
  - name: mortise-critical
    rules:
      # A node that is cut off reports an outage that the others do not have. One sample can show an ordinary election.
      - alert: MortiseShardUnavailable
        expr: min by (cluster, namespace, job, mortise_cluster) (mortise_cluster_state) == 3
        for: 90s
        labels: {severity: critical}
        annotations:
          cluster_name: &name >-
            {{ with printf "mortise_cluster_info{mortise_cluster=%q}" $labels.mortise_cluster
            | printf "%[1]s or on () last_over_time(%[1]s[1d])" | query }}{{ . | first | label "cluster_name" }}{{ end }}
          summary: Shards have no leader or no quorum.
          runbook_url: &url '{{ or $externalLabels.console_url "http://127.0.0.1:7421" }}/ui/docs/operate/runbook.md'
      - alert: MortiseNoFaultTolerance
        expr: max by (cluster, namespace, job, mortise_cluster) (mortise_cluster_shards_at_risk) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          cluster_name: *name
          summary: One more failure would stop some shards.
          runbook_url: *url
      - alert: MortiseNoGateway
        expr: |
          max by (cluster, namespace, job, mortise_cluster) (mortise_node_gateway_streams{mortise_cluster!=""}) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          cluster_name: *name
          summary: No gateway is connected to the nodes, so clients cannot reach them.
          runbook_url: *url
      # The counter includes a client's own errors, such as an ended session, but the finding does not.
      - alert: MortiseAcquiresFailing
        expr: |
          (
            sum by (cluster, namespace, job, mortise_cluster, tier) (
              increase(mortise_team_acquires_total{scope="client", result="failed"}[5m])
            ) > 20
          ) > sum by (cluster, namespace, job, mortise_cluster, tier) (
            increase(mortise_team_acquires_total{scope="client"}[5m])
          ) / 10
          and on (mortise_cluster) max_over_time(mortise_cluster_findings{finding="requests-failing"}[5m]) > 0
        for: 6m
        labels: {severity: critical}
        annotations:
          cluster_name: *name
          summary: More than a tenth of the {{ $labels.tier }} acquires fail.
          runbook_url: *url
      # The excluded findings have their own alerts. During an outage, and at a node that is cut off, most findings
      # are critical.
      - alert: MortiseOutageImminent
        expr: |
          max by (cluster, namespace, job, mortise_cluster, finding) (
            max_over_time(
              mortise_cluster_findings{severity="critical", finding!~"no-fault-tolerance|requests-failing"}[3m]
            )
            unless ignoring (finding, severity) max_over_time(mortise_cluster_state[3m]) == 3
          ) > 0
        for: 8m
        labels: {severity: critical}
        annotations:
          cluster_name: *name
          summary: Locks are rejected or about to be, because of the finding {{ $labels.finding }}.
          runbook_url: *url
      - record: mortise:known_cluster:group
        expr: |
          group by (cluster, namespace, job, mortise_cluster) (
            last_over_time(mortise_cluster_state[1d]) or mortise_node_info
          )
      # Nodes have no mortise_cluster until they belong to one.
      - alert: MortiseHealthMissing
        expr: |
          mortise:known_cluster:group{mortise_cluster!=""} unless on (mortise_cluster) mortise_cluster_state
          or mortise:known_cluster:group{mortise_cluster=""} unless on (cluster, namespace, job) mortise_cluster_state
          or absent_over_time(mortise_cluster_state[1d])
        for: 5m
        labels: {severity: critical}
        annotations:
          cluster_name: *name
          summary: No node reports the health of the cluster.
          runbook_url: *url
  - name: mortise-warning
    rules:
      # Findings can come and go, as when a stuck operator is canceled and tried again. The excluded ones have their
      # own alerts, and a gateway that is down may have been replaced.
      - alert: MortiseLastingFinding
        expr: |
          max by (cluster, namespace, job, mortise_cluster, finding) (
            max_over_time(mortise_cluster_findings{
              finding!~"shard-unavailable|no-fault-tolerance|maintenance-unfinished|gateway-down"
            }[5m])
          ) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          cluster_name: *name
          summary: The finding {{ $labels.finding }} has lasted for 15 minutes.
          runbook_url: *url
      - alert: MortiseMaintenanceUnfinished
        expr: |
          max by (cluster, namespace, job, mortise_cluster) (
            last_over_time(mortise_cluster_findings{finding="maintenance-unfinished"}[15m])
          ) > 0
        for: 6h
        labels: {severity: warning}
        annotations:
          cluster_name: *name
          summary: Maintenance, such as an upgrade or a drain, has been unfinished for six hours.
          runbook_url: *url
      - alert: MortiseShardInterrupted
        expr: |
          max by (cluster, namespace, job, mortise_cluster) (
            increase(mortise_cluster_unavailable_seconds_total[10m])
          ) > 10
        labels: {severity: warning}
        annotations:
          cluster_name: *name
          summary: A node saw shards unavailable for longer than an election takes.
          runbook_url: *url
      - alert: MortiseServerRestarting
        expr: changes(process_start_time_seconds{mortise_cluster!=""}[15m]) > 2
        labels: {severity: warning}
        annotations:
          cluster_name: *name
          summary: Server {{ $labels.instance }} keeps restarting.
          runbook_url: *url
      # A gateway that has never reached a node knows no shards.
      - alert: MortiseGatewayIsolated
        expr: |
          (
            last_over_time(mortise_gateway_shards[3m]) - last_over_time(mortise_gateway_shards_led[3m]) > 0
            or last_over_time(mortise_gateway_shards[3m]) == 0
          )
          unless on (cluster, namespace, mortise_cluster)
            min by (cluster, namespace, mortise_cluster) (mortise_cluster_state) == 3
        for: 4m
        labels: {severity: warning}
        annotations:
          cluster_name: *name
          summary: Gateway {{ $labels.instance }} cannot reach the leaders of some shards.
          runbook_url: *url
      # increase() misses what a counter had at its first scrape, as when leases expire right after a pod has moved. The
      # next rules add that, unless the process is older than the range.
      - record: mortise:established:bool
        expr: time() - max_over_time(process_start_time_seconds{mortise_cluster!=""}[10m]) > bool 600
      - record: mortise:expired_holds:increase10m
        expr: |
          sum by (cluster, namespace, job, mortise_cluster) (max by (
            cluster, namespace, job, mortise_cluster, instance, subject
          ) (
            max_over_time(mortise_team_losses_total{scope="client", loss="expired"}[10m])
              unless mortise_team_losses_total{scope="client", loss="expired"} offset 10m
              unless on (cluster, namespace, job, instance) mortise:established:bool == 1
            or increase(mortise_team_losses_total{scope="client", loss="expired"}[10m])
          ))
      - record: mortise:expired_leases:increase10m
        expr: |
          sum by (cluster, namespace, job, mortise_cluster) (max by (
            cluster, namespace, job, mortise_cluster, instance
          ) (
            max_over_time(mortise_node_expired_total[10m])
              unless mortise_node_expired_total offset 10m
              unless on (cluster, namespace, job, instance) mortise:established:bool == 1
            or increase(mortise_node_expired_total[10m])
          ))
      # One lease can have any number of holds. The last condition is for a small cluster that loses most of its holds.
      - alert: MortiseLeasesExpiring
        expr: |
          mortise:expired_leases:increase10m >= 600
          or mortise:expired_holds:increase10m >= 100
          or (mortise:expired_holds:increase10m >= 10) > sum by (cluster, namespace, job, mortise_cluster) (
            max by (cluster, namespace, job, mortise_cluster, instance) (max_over_time(mortise_node_holds[15m]))
          ) / 2
        labels: {severity: warning}
        annotations:
          cluster_name: *name
          summary: Clients lose their locks because their leases expire.
          runbook_url: *url
      # This page is in the group of the recording rule that it reads. The minimum excludes a nearly idle cluster, in
      # which one client that keeps crashing has most of the holds.
      - alert: MortiseLeasesExpiring
        expr: |
          mortise:expired_holds:increase10m > (sum by (cluster, namespace, job, mortise_cluster) (
            max by (cluster, namespace, job, mortise_cluster, instance) (max_over_time(mortise_node_holds[15m]))
          ) >= 20) / 2
        labels: {severity: critical}
        annotations:
          cluster_name: *name
          summary: More than half of the cluster's holds have expired.
          runbook_url: *url
      - alert: MortiseRequestsRejected
        expr: |
          sum by (cluster, namespace, job, mortise_cluster, cause) (
            max by (cluster, namespace, job, mortise_cluster, cause, instance, subject) (
              increase(mortise_team_rejections_total{scope="client", cause=~"quota|capacity"}[10m])
            )
          ) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          cluster_name: *name
          summary: Requests are rejected for lack of {{ $labels.cause }}.
          runbook_url: *url
      # A healthy grant can take two round trips between regions, and a link counts as slow from an RTT of 500 ms. The
      # threshold is the bound of a bucket, so that interpolation cannot cross it.
      - alert: MortiseSlowGrants
        expr: |
          histogram_quantile(0.99, sum by (cluster, namespace, job, mortise_cluster, tier, le) (
            rate(mortise_gateway_grant_seconds_bucket[5m])
          )) > 1.024
        for: 10m
        labels: {severity: warning}
        annotations:
          cluster_name: *name
          summary: The p99 latency of granting a free {{ $labels.tier }} lock exceeds a second.
          runbook_url: *url
