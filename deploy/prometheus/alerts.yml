# Each alert's remedy is in docs/reference/metrics.md. A job is one cluster.
groups:
  - name: fencepost
    rules:
      - alert: FencepostNoLeader
        expr: max by (job) (fencepost_holds_lease or 0 * up{job=~".*fencepost.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "No reachable node of {{ $labels.job }} leads"}
      - alert: FencepostNodeDown
        expr: up{job=~".*fencepost.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "Node {{ $labels.instance }} does not answer"}
      - alert: FencepostHistoryConflict
        expr: max by (job) (fencepost_history_conflicts > 0 or fencepost_excluded > 0)
        labels: {severity: critical}
        annotations: {summary: "Nodes of {{ $labels.job }} have lost their data or hold different histories"}
      - alert: FencepostPeerDisconnected
        expr: min by (job, peer) (fencepost_peer_connected) == 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A node cannot connect to {{ $labels.peer }}"}
      - alert: FencepostFollowerLagging
        expr: max by (job, peer) (fencepost_peer_behind_entries) > 10000
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Follower {{ $labels.peer }} is far behind"}
      - alert: FencepostLeaderFlapping
        expr: max by (job) (increase(fencepost_leader_changes_total[1h])) > 4
        labels: {severity: warning}
        annotations: {summary: "The leader of {{ $labels.job }} keeps changing"}
      - alert: FencepostStaleWritesRefused
        expr: sum by (job, resource) (increase(fencepost_stale_refusals_total[1h])) > 3
        labels: {severity: warning}
        annotations: {summary: "Resource {{ $labels.resource }} keeps refusing deposed leaders"}
      - alert: FencepostClockSkew
        expr: max by (job, peer) (abs(fencepost_clock_skew_seconds)) > 5
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The clock of {{ $labels.peer }} disagrees with the majority"}
      - alert: FencepostDiskLow
        expr: fencepost_disk_low == 1
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "Node {{ $labels.instance }} is low on disk space"}
      - alert: FencepostDiskSlow
        expr: fencepost_disk_slow == 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Node {{ $labels.instance }} takes long to sync its log"}
      - alert: FencepostWorkStalled
        # The range bridges restarts and failovers, during which no node reports the finding.
        expr: max by (job, subject, name) (max_over_time(fencepost_findings{cause="stalled"}[2m])) > 0
        for: 3m
        labels: {severity: critical}
        annotations: {summary: "Due work of {{ $labels.subject }} {{ $labels.name }} does not advance"}
      - alert: FencepostDataLost
        expr: max by (job) (max_over_time(fencepost_findings{cause=~"disagreement|lost-effects"}[2m])) > 0
        labels: {severity: critical}
        annotations: {summary: "The log or a database of {{ $labels.job }} has gone back in time"}
      - alert: FencepostUnhealthy
        expr: max by (job) (max_over_time(fencepost_findings{severity!~"paused|notice"}[2m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "The strict health check of {{ $labels.job }} keeps failing"}
      - alert: FencepostResourceInactive
        expr: max by (job, resource) (fencepost_resource_activation{state="active"}) == 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "Nothing is executed at {{ $labels.resource }}"}
      - alert: FencepostResourceFailing
        expr: max by (job, resource) (fencepost_resource_health{state="failing"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "All calls to {{ $labels.resource }} fail"}
      - alert: FencepostResourceDegraded
        expr: max by (job, resource) (fencepost_resource_health{state=~"degraded|failing"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "Calls to {{ $labels.resource }} keep failing or being throttled"}
      - alert: FencepostResourcePaused
        expr: max by (job, resource) (fencepost_resource_paused) == 1
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "Resource {{ $labels.resource }} has been paused for over fifteen minutes"}
      - alert: FencepostBacklogNearLimit
        expr: max by (job, resource) (fencepost_resource_backlog_ratio) >= 0.75
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "Resource {{ $labels.resource }} will soon refuse new commands"}
      - alert: FencepostCommandsInDoubt
        expr: max by (job, resource) (fencepost_commands{state="in-doubt"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Commands for {{ $labels.resource }} may or may not have taken effect"}
      - alert: FencepostDeadLetters
        expr: max by (job, resource) (fencepost_commands{state="dead"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Resource {{ $labels.resource }} has dead letters"}
      - alert: FencepostCommandsAbandoned
        expr: max by (job) (fencepost_machine_abandoned_commands) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The state machine of {{ $labels.job }} has raised exceptions for proposals"}
      - alert: FencepostReplicasSplit
        expr: max by (job) (fencepost_machine_split) == 1
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "The replicas of the state machine of {{ $labels.job }} differ"}
      - alert: FencepostLogFull
        expr: max by (job) (fencepost_records_full) == 1
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "The log of {{ $labels.job }} refuses appends"}
      - alert: FencepostDeliveryStopped
        expr: max by (job, name) (max_over_time(fencepost_findings{subject="delivery", severity=~"failing|degraded", cause!="stalled"}[2m])) > 0
        for: 3m
        labels: {severity: critical}
        annotations: {summary: "Delivery {{ $labels.name }} has stopped"}
      - alert: FencepostUnreadRecordsLost
        expr: max by (job, cursor) (fencepost_cursor_lost_records) > 0
        labels: {severity: warning}
        annotations: {summary: "Records were truncated before cursor {{ $labels.cursor }} had read them"}
      - alert: FencepostCommandsDelayed
        expr: min by (job, resource) (fencepost_oldest_pending_seconds) > 600
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A command for {{ $labels.resource }} has been due for over ten minutes"}
      - alert: FencepostCertificateExpiring
        expr: fencepost_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A certificate of {{ $labels.instance }} expires within 30 days"}
      - alert: FencepostLeasesExpiring
        expr: sum by (job) (increase(fencepost_lease_events_total{event="expired"}[15m])) > 3
        labels: {severity: warning}
        annotations: {summary: "Holders of scopes in {{ $labels.job }} keep losing their leases"}
      - alert: FencepostLeasesRefused
        expr: sum by (job) (increase(fencepost_lease_events_total{event="refused"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "Cluster {{ $labels.job }} keeps refusing leases"}
      - alert: FencepostSourceDown
        expr: max by (job, source) (fencepost_source_up) == 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "Source {{ $labels.source }} cannot be read"}
      - alert: FencepostSourceRowsRefused
        expr: max by (job, source) (fencepost_source_refused_rows) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Refused rows block lanes of source {{ $labels.source }}"}
      - alert: FencepostSourceDelayed
        expr: max by (job, source) (fencepost_source_oldest_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A row of source {{ $labels.source }} has been due for over five minutes"}
