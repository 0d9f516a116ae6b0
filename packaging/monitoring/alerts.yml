# Prometheus alert rules for sempre. The scrape job of the members must be named `sempre`.
# Every member reports on the whole cluster, so most rules combine the members' reports.
groups:
  - name: sempre
    rules:
      - alert: SempreMemberDown
        expr: up{job="sempre"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Prometheus cannot scrape {{ $labels.instance }}.'
      - alert: SempreClusterDown
        expr: absent(up{job="sempre"} == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Prometheus can scrape no member.'
      - alert: SempreNotWritable
        expr: max by (scope) (sempre_writable) == 0 unless on (scope) sempre_site_standby == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Clients cannot write to {{ $labels.scope }}.'
      - alert: SempreNoQuorum
        expr: max by (scope) (sempre_raft_quorum) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'No member of {{ $labels.scope }} has contact with a majority.'
      - alert: SempreMemberSilent
        expr: max by (scope, member) (sempre_member_silent) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.member }} of {{ $labels.scope }} sends no heartbeats.'
      - alert: SempreNetworkPathDown
        expr: min by (scope, member, host) (sempre_path_up) == 0 unless on (scope, member) sempre_member_silent == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'The network path to {{ $labels.host }} of {{ $labels.member }} is down.'
      - alert: SempreSyncSetIncomplete
        expr: max by (scope) (sempre_sync_set_wished - sempre_sync_set_size) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.scope }} has fewer synchronous standbys than its policy asks for.'
      - alert: SempreReplayDelayed
        expr: max by (scope, member) (sempre_replay_delay_seconds - sempre_replay_intended_delay_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Replay on {{ $labels.member }} of {{ $labels.scope }} is more than a minute behind.'
      - alert: SemprePrimaryChanged
        expr: max by (scope) (changes(sempre_generation[15m])) > 0
        labels: {severity: info}
        annotations:
          summary: 'The primary of {{ $labels.scope }} has changed. Run `sempre history`.'
      # A member without a quorum may be isolated. SempreNoQuorum reports the loss of the majority.
      - alert: SempreCriticalCondition
        expr: max by (scope, id, subject) (sempre_condition{severity="critical"} unless on (scope, name) sempre_raft_quorum == 0) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.scope }} has {{ $labels.id }} of {{ $labels.subject }}. Run `sempre status`.'
      # Warnings of the severity info raise no alert.
      - alert: SempreWarnings
        expr: max by (scope) (sempre_condition{severity!="info"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.scope }} has warnings. Run `sempre status`.'
      - alert: SempreClientsTimedOut
        expr: sum by (instance) (increase(sempre_route_hold_timeouts_total[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: 'Clients of {{ $labels.instance }} waited for a primary in vain.'
      - alert: SempreCertificateExpires
        expr: min by (scope, name) (sempre_certificate_expiry_seconds) < 7 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The certificate of {{ $labels.name }} expires within a week.'
      - alert: SempreArchiveStopped
        expr: max by (scope, repository) (sempre_archive_running) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'No member archives the log to {{ $labels.repository }} of {{ $labels.scope }}.'
      - alert: SempreArchiveBehind
        expr: min by (scope, repository) (sempre_archive_lag_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The archive in {{ $labels.repository }} of {{ $labels.scope }} is more than 5 minutes behind.'
      - alert: SempreArchiveGap
        expr: max by (scope, repository) (sempre_archive_gap) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'A part of the log is missing in {{ $labels.repository }} of {{ $labels.scope }}.'
      - alert: SempreBackupFailed
        expr: max by (scope, repository) (sempre_backup_last_failed) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'The last base backup to {{ $labels.repository }} of {{ $labels.scope }} failed.'
      - alert: SempreBackupOld
        expr: time() - max by (scope, repository) (sempre_backup_last_success_timestamp_seconds) > 2 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The newest base backup in {{ $labels.repository }} of {{ $labels.scope }} is more than two days old.'
      - alert: SempreBackupAnomaly
        expr: max by (scope, repository) (sempre_backup_alarms or sempre_image_alarms) > 0
        labels: {severity: warning}
        annotations:
          summary: 'A backup anomaly in {{ $labels.repository }} of {{ $labels.scope }} needs review.'
      - alert: SempreFileBackupFailed
        expr: max by (scope, repository, files) (sempre_files_last_failed) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'The last backup of the file set {{ $labels.files }} failed.'
      - alert: SempreImageBackupFailed
        expr: max by (scope, repository, image) (sempre_image_last_failed) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'The last backup of the image {{ $labels.image }} failed.'
