# `promtool test rules alerts.test.yml`. Each alert fires on its fault, and not without it.
rule_files: [alerts.yml]
tests:
  - name: SempreMemberDown fires
    interval: 1m
    input_series:
      - {series: 'up{job="sempre",instance="db1:8008"}', values: '0x20'}
    alert_rule_test:
      - alertname: SempreMemberDown
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: 'sempre', instance: 'db1:8008', severity: 'warning'}
            exp_annotations: {summary: 'Prometheus cannot scrape db1:8008.'}
  - name: SempreMemberDown stays quiet
    interval: 1m
    input_series:
      - {series: 'up{job="sempre",instance="db1:8008"}', values: '1x20'}
    alert_rule_test:
      - {alertname: SempreMemberDown, eval_time: 1m}
      - {alertname: SempreMemberDown, eval_time: 10m}
  - name: SempreClusterDown fires
    interval: 1m
    input_series:
      - {series: 'up{job="sempre",instance="db1:8008"}', values: '0x20'}
    alert_rule_test:
      - alertname: SempreClusterDown
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: 'critical'}
            exp_annotations: {summary: 'Prometheus can scrape no member.'}
  - name: SempreClusterDown stays quiet
    interval: 1m
    input_series:
      - {series: 'up{job="sempre",instance="db1:8008"}', values: '1x20'}
    alert_rule_test:
      - {alertname: SempreClusterDown, eval_time: 1m}
      - {alertname: SempreClusterDown, eval_time: 10m}
  - name: SempreNotWritable fires
    interval: 1m
    input_series:
      - {series: 'sempre_writable{scope="shop",name="db1"}', values: '0x20'}
    alert_rule_test:
      - alertname: SempreNotWritable
        eval_time: 10m
        exp_alerts:
          - exp_labels: {scope: 'shop', severity: 'critical'}
            exp_annotations: {summary: 'Clients cannot write to shop.'}
  - name: SempreNotWritable stays quiet
    interval: 1m
    input_series:
      - {series: 'sempre_writable{scope="shop",name="db1"}', values: '1 0 1x18'}
    alert_rule_test:
      - {alertname: SempreNotWritable, eval_time: 1m}
      - {alertname: SempreNotWritable, eval_time: 10m}
  - name: SempreNotWritable stays quiet for a standby site
    interval: 1m
    input_series:
      - {series: 'sempre_writable{scope="west",name="db4"}', values: '0x20'}
      - {series: 'sempre_site_standby{scope="west",name="db4"}', values: '1x20'}
    alert_rule_test:
      - {alertname: SempreNotWritable, eval_time: 10m}
  - name: SempreNoQuorum fires
    interval: 1m
    input_series:
      - {series: 'sempre_raft_quorum{scope="shop",name="db1"}', values: '0x20'}
    alert_rule_test:
      - alertname: SempreNoQuorum
        eval_time: 10m
        exp_alerts:
          - exp_labels: {scope: 'shop', severity: 'critical'}
            exp_annotations: {summary: 'No member of shop has contact with a majority.'}
  - name: SempreNoQuorum stays quiet
    interval: 1m
    input_series:
      - {series: 'sempre_raft_quorum{scope="shop",name="db1"}', values: '1 0 1x18'}
    alert_rule_test:
      - {alertname: SempreNoQuorum, eval_time: 1m}
      - {alertname: SempreNoQuorum, eval_time: 10m}
  - name: SempreMemberSilent fires
    interval: 1m
    input_series:
      - {series: 'sempre_member_silent{scope="shop",name="db1",member="db2"}', values: '1x20'}
    alert_rule_test:
      - alertname: SempreMemberSilent
        eval_time: 10m
        exp_alerts:
          - exp_labels: {scope: 'shop', member: 'db2', severity: 'warning'}
            exp_annotations: {summary: 'db2 of shop sends no heartbeats.'}
  - name: SempreMemberSilent stays quiet
    interval: 1m
    input_series:
      - {series: 'sempre_member_silent{scope="shop",name="db1",member="db2"}', values: '0 1 0x18'}
    alert_rule_test:
      - {alertname: SempreMemberSilent, eval_time: 1m}
      - {alertname: SempreMemberSilent, eval_time: 10m}
  - name: SempreNetworkPathDown fires
    interval: 1m
    input_series:
      - {series: 'sempre_path_up{scope="shop",name="db1",member="db2",path="1",host="10.1.0.2"}', values: '0x20'}
    alert_rule_test:
      - alertname: SempreNetworkPathDown
        eval_time: 10m
        exp_alerts:
          - exp_labels: {scope: 'shop', member: 'db2', host: '10.1.0.2', severity: 'warning'}
            exp_annotations: {summary: 'The network path to 10.1.0.2 of db2 is down.'}
  - name: SempreNetworkPathDown stays quiet
    interval: 1m
    input_series:
      - {series: 'sempre_path_up{scope="shop",name="db1",member="db2",path="1",host="10.1.0.2"}', values: '1x20'}
    alert_rule_test:
      - {alertname: SempreNetworkPathDown, eval_time: 1m}
      - {alertname: SempreNetworkPathDown, eval_time: 10m}
  - name: SempreSyncSetIncomplete fires
    interval: 1m
    input_series:
      - {series: 'sempre_sync_set_size{scope="shop",name="db1"}', values: '1x20'}
      - {series: 'sempre_sync_set_wished{scope="shop",name="db1"}', values: '2x20'}
    alert_rule_test:
      - alertname: SempreSyncSetIncomplete
        eval_time: 10m
        exp_alerts:
          - exp_labels: {scope: 'shop', severity: 'warning'}
            exp_annotations: {summary: 'shop has fewer synchronous standbys than its policy asks for.'}
  - name: SempreSyncSetIncomplete stays quiet
    interval: 1m
    input_series:
      - {series: 'sempre_sync_set_size{scope="shop",name="db1"}', values: '2x20'}
      - {series: 'sempre_sync_set_wished{scope="shop",name="db1"}', values: '2x20'}
    alert_rule_test:
      - {alertname: SempreSyncSetIncomplete, eval_time: 1m}
      - {alertname: SempreSyncSetIncomplete, eval_time: 10m}
  - name: SempreReplayDelayed fires
    interval: 1m
    input_series:
      - {series: 'sempre_replay_delay_seconds{scope="shop",name="db1",member="db2"}', values: '61x20'}
      - {series: 'sempre_replay_intended_delay_seconds{scope="shop",name="db1",member="db2"}', values: '0x20'}
    alert_rule_test:
      - alertname: SempreReplayDelayed
        eval_time: 10m
        exp_alerts:
          - exp_labels: {scope: 'shop', member: 'db2', severity: 'warning'}
            exp_annotations: {summary: 'Replay on db2 of shop is more than a minute behind.'}
  - name: SempreReplayDelayed stays quiet
    interval: 1m
    input_series:
      - {series: 'sempre_replay_delay_seconds{scope="shop",name="db1",member="db2"}', values: '3660x20'}
      - {series: 'sempre_replay_intended_delay_seconds{scope="shop",name="db1",member="db2"}', values: '3600x20'}
    alert_rule_test:
      - {alertname: SempreReplayDelayed, eval_time: 1m}
      - {alertname: SempreReplayDelayed, eval_time: 10m}
  - name: SemprePrimaryChanged fires
    interval: 1m
    input_series:
      - {series: 'sempre_generation{scope="shop",name="db1"}', values: '1x5 2x14'}
    alert_rule_test:
      - alertname: SemprePrimaryChanged
        eval_time: 10m
        exp_alerts:
          - exp_labels: {scope: 'shop', severity: 'info'}
            exp_annotations: {summary: 'The primary of shop has changed. Run `sempre history`.'}
  - name: SemprePrimaryChanged stays quiet
    interval: 1m
    input_series:
      - {series: 'sempre_generation{scope="shop",name="db1"}', values: '1x20'}
    alert_rule_test:
      - {alertname: SemprePrimaryChanged, eval_time: 1m}
      - {alertname: SemprePrimaryChanged, eval_time: 10m}
  - name: SempreCriticalCondition fires
    interval: 1m
    input_series:
      - {series: 'sempre_condition{scope="shop",name="db1",id="disk_failing",subject="db2",severity="critical"}', values: '1x20'}
      - {series: 'sempre_raft_quorum{scope="shop",name="db1"}', values: '1x20'}
    alert_rule_test:
      - alertname: SempreCriticalCondition
        eval_time: 10m
        exp_alerts:
          - exp_labels: {scope: 'shop', id: 'disk_failing', subject: 'db2', severity: 'critical'}
            exp_annotations: {summary: 'shop has disk_failing of db2. Run `sempre status`.'}
  - name: the conditions of an isolated member raise only SempreWarnings
    interval: 1m
    input_series:
      - {series: 'sempre_condition{scope="shop",name="db1",id="no_quorum",subject="db1",severity="critical"}', values: '1x20'}
      - {series: 'sempre_raft_quorum{scope="shop",name="db1"}', values: '0x20'}
    alert_rule_test:
      - {alertname: SempreCriticalCondition, eval_time: 10m}
      - alertname: SempreWarnings
        eval_time: 10m
        exp_alerts:
          - exp_labels: {scope: 'shop', severity: 'warning'}
            exp_annotations: {summary: 'shop has warnings. Run `sempre status`.'}
  - name: a condition of the severity info raises no alert
    interval: 1m
    input_series:
      - {series: 'sempre_condition{scope="shop",name="db1",id="restart_scheduled",subject="db2",severity="info"}', values: '1x20'}
      - {series: 'sempre_oddities{scope="shop",name="db1"}', values: '1x20'}
    alert_rule_test:
      - {alertname: SempreCriticalCondition, eval_time: 10m}
      - {alertname: SempreWarnings, eval_time: 10m}
  - name: SempreWarnings fires
    interval: 1m
    input_series:
      - {series: 'sempre_condition{scope="shop",name="db1",id="receive_lag",subject="db2",severity="warning"}', values: '1x20'}
    alert_rule_test:
      - alertname: SempreWarnings
        eval_time: 10m
        exp_alerts:
          - exp_labels: {scope: 'shop', severity: 'warning'}
            exp_annotations: {summary: 'shop has warnings. Run `sempre status`.'}
  - name: SempreWarnings stays quiet
    interval: 1m
    input_series:
      - {series: 'sempre_condition{scope="shop",name="db1",id="receive_lag",subject="db2",severity="warning"}', values: '_ 1 stale'}
    alert_rule_test:
      - {alertname: SempreWarnings, eval_time: 1m}
      - {alertname: SempreWarnings, eval_time: 10m}
  - name: SempreClientsTimedOut fires
    interval: 1m
    input_series:
      - {series: 'sempre_route_hold_timeouts_total{instance="app1:9127"}', values: '0+1x20'}
    alert_rule_test:
      - alertname: SempreClientsTimedOut
        eval_time: 10m
        exp_alerts:
          - exp_labels: {instance: 'app1:9127', severity: 'warning'}
            exp_annotations: {summary: 'Clients of app1:9127 waited for a primary in vain.'}
  - name: SempreClientsTimedOut stays quiet
    interval: 1m
    input_series:
      - {series: 'sempre_route_hold_timeouts_total{instance="app1:9127"}', values: '7x20'}
    alert_rule_test:
      - {alertname: SempreClientsTimedOut, eval_time: 1m}
      - {alertname: SempreClientsTimedOut, eval_time: 10m}
  - name: SempreCertificateExpires fires
    interval: 1m
    input_series:
      - {series: 'sempre_certificate_expiry_seconds{scope="shop",name="db1"}', values: '600000x20'}
    alert_rule_test:
      - alertname: SempreCertificateExpires
        eval_time: 10m
        exp_alerts:
          - exp_labels: {scope: 'shop', name: 'db1', severity: 'warning'}
            exp_annotations: {summary: 'The certificate of db1 expires within a week.'}
  - name: SempreCertificateExpires stays quiet
    interval: 1m
    input_series:
      - {series: 'sempre_certificate_expiry_seconds{scope="shop",name="db1"}', values: '700000x20'}
    alert_rule_test:
      - {alertname: SempreCertificateExpires, eval_time: 1m}
      - {alertname: SempreCertificateExpires, eval_time: 10m}
  - name: SempreArchiveStopped fires
    interval: 1m
    input_series:
      - {series: 'sempre_archive_running{scope="shop",name="db1",repository="main"}', values: '0x20'}
    alert_rule_test:
      - alertname: SempreArchiveStopped
        eval_time: 10m
        exp_alerts:
          - exp_labels: {scope: 'shop', repository: 'main', severity: 'critical'}
            exp_annotations: {summary: 'No member archives the log to main of shop.'}
  - name: SempreArchiveStopped stays quiet
    interval: 1m
    input_series:
      - {series: 'sempre_archive_running{scope="shop",name="db1",repository="main"}', values: '1 0 1x18'}
    alert_rule_test:
      - {alertname: SempreArchiveStopped, eval_time: 1m}
      - {alertname: SempreArchiveStopped, eval_time: 10m}
  - name: SempreArchiveBehind fires
    interval: 1m
    input_series:
      - {series: 'sempre_archive_lag_seconds{scope="shop",name="db1",repository="main"}', values: '301x20'}
    alert_rule_test:
      - alertname: SempreArchiveBehind
        eval_time: 10m
        exp_alerts:
          - exp_labels: {scope: 'shop', repository: 'main', severity: 'warning'}
            exp_annotations: {summary: 'The archive in main of shop is more than 5 minutes behind.'}
  - name: SempreArchiveBehind stays quiet
    interval: 1m
    input_series:
      - {series: 'sempre_archive_lag_seconds{scope="shop",name="db1",repository="main"}', values: '1x20'}
    alert_rule_test:
      - {alertname: SempreArchiveBehind, eval_time: 1m}
      - {alertname: SempreArchiveBehind, eval_time: 10m}
  - name: SempreArchiveGap fires
    interval: 1m
    input_series:
      - {series: 'sempre_archive_gap{scope="shop",name="db1",repository="main"}', values: '1x20'}
    alert_rule_test:
      - alertname: SempreArchiveGap
        eval_time: 10m
        exp_alerts:
          - exp_labels: {scope: 'shop', repository: 'main', severity: 'critical'}
            exp_annotations: {summary: 'A part of the log is missing in main of shop.'}
  - name: SempreArchiveGap stays quiet
    interval: 1m
    input_series:
      - {series: 'sempre_archive_gap{scope="shop",name="db1",repository="main"}', values: '0x20'}
    alert_rule_test:
      - {alertname: SempreArchiveGap, eval_time: 1m}
      - {alertname: SempreArchiveGap, eval_time: 10m}
  - name: SempreBackupFailed fires
    interval: 1m
    input_series:
      - {series: 'sempre_backup_last_failed{scope="shop",name="db1",repository="main"}', values: '1x20'}
    alert_rule_test:
      - alertname: SempreBackupFailed
        eval_time: 10m
        exp_alerts:
          - exp_labels: {scope: 'shop', repository: 'main', severity: 'warning'}
            exp_annotations: {summary: 'The last base backup to main of shop failed.'}
  - name: SempreBackupFailed stays quiet
    interval: 1m
    input_series:
      - {series: 'sempre_backup_last_failed{scope="shop",name="db1",repository="main"}', values: '0x20'}
    alert_rule_test:
      - {alertname: SempreBackupFailed, eval_time: 1m}
      - {alertname: SempreBackupFailed, eval_time: 10m}
  - name: SempreBackupOld fires
    interval: 1m
    input_series:
      - {series: 'sempre_backup_last_success_timestamp_seconds{scope="shop",name="db1",repository="main"}', values: '-180000x20'}
    alert_rule_test:
      - alertname: SempreBackupOld
        eval_time: 10m
        exp_alerts:
          - exp_labels: {scope: 'shop', repository: 'main', severity: 'warning'}
            exp_annotations: {summary: 'The newest base backup in main of shop is more than two days old.'}
  - name: SempreBackupOld stays quiet
    interval: 1m
    input_series:
      - {series: 'sempre_backup_last_success_timestamp_seconds{scope="shop",name="db1",repository="main"}', values: '-90000x20'}
    alert_rule_test:
      - {alertname: SempreBackupOld, eval_time: 1m}
      - {alertname: SempreBackupOld, eval_time: 10m}
  - name: SempreBackupAnomaly fires
    interval: 1m
    input_series:
      - {series: 'sempre_backup_alarms{scope="shop",name="db1",repository="main"}', values: '1x20'}
    alert_rule_test:
      - alertname: SempreBackupAnomaly
        eval_time: 10m
        exp_alerts:
          - exp_labels: {scope: 'shop', repository: 'main', severity: 'warning'}
            exp_annotations: {summary: 'A backup anomaly in main of shop needs review.'}
  - name: SempreBackupAnomaly stays quiet
    interval: 1m
    input_series:
      - {series: 'sempre_backup_alarms{scope="shop",name="db1",repository="main"}', values: '0x20'}
    alert_rule_test:
      - {alertname: SempreBackupAnomaly, eval_time: 1m}
      - {alertname: SempreBackupAnomaly, eval_time: 10m}
  - name: SempreFileBackupFailed fires
    interval: 1m
    input_series:
      - {series: 'sempre_files_last_failed{scope="shop",name="db1",repository="main",files="uploads"}', values: '1x20'}
    alert_rule_test:
      - alertname: SempreFileBackupFailed
        eval_time: 10m
        exp_alerts:
          - exp_labels: {scope: 'shop', repository: 'main', files: 'uploads', severity: 'warning'}
            exp_annotations: {summary: 'The last backup of the file set uploads failed.'}
  - name: SempreFileBackupFailed stays quiet
    interval: 1m
    input_series:
      - {series: 'sempre_files_last_failed{scope="shop",name="db1",repository="main",files="uploads"}', values: '0x20'}
    alert_rule_test:
      - {alertname: SempreFileBackupFailed, eval_time: 1m}
      - {alertname: SempreFileBackupFailed, eval_time: 10m}
  - name: SempreImageBackupFailed fires
    interval: 1m
    input_series:
      - {series: 'sempre_image_last_failed{scope="shop",name="db1",repository="main",image="vm1"}', values: '1x20'}
    alert_rule_test:
      - alertname: SempreImageBackupFailed
        eval_time: 10m
        exp_alerts:
          - exp_labels: {scope: 'shop', repository: 'main', image: 'vm1', severity: 'warning'}
            exp_annotations: {summary: 'The last backup of the image vm1 failed.'}
  - name: SempreImageBackupFailed stays quiet
    interval: 1m
    input_series:
      - {series: 'sempre_image_last_failed{scope="shop",name="db1",repository="main",image="vm1"}', values: '0x20'}
    alert_rule_test:
      - {alertname: SempreImageBackupFailed, eval_time: 1m}
      - {alertname: SempreImageBackupFailed, eval_time: 10m}
  - name: one isolated member does not make the cluster count as down
    interval: 1m
    input_series:
      - {series: 'sempre_writable{scope="shop",name="db1"}', values: '0x20'}
      - {series: 'sempre_writable{scope="shop",name="db2"}', values: '1x20'}
      - {series: 'sempre_raft_quorum{scope="shop",name="db1"}', values: '0x20'}
      - {series: 'sempre_raft_quorum{scope="shop",name="db2"}', values: '1x20'}
    alert_rule_test:
      - {alertname: SempreNotWritable, eval_time: 10m}
      - {alertname: SempreNoQuorum, eval_time: 10m}
  - name: the paths to a silent member raise no alerts of their own
    interval: 1m
    input_series:
      - {series: 'sempre_path_up{scope="shop",name="db1",member="db2",host="h"}', values: '0x20'}
      - {series: 'sempre_member_silent{scope="shop",name="db1",member="db2"}', values: '1x20'}
    alert_rule_test:
      - {alertname: SempreNetworkPathDown, eval_time: 10m}
