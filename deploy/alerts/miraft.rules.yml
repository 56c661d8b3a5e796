# Alerts for Prometheus. `critical`: clients are affected now. `warning`: the next failure will affect them.
#
# Scrape all processes of a cluster as one job: see docs/operating/monitoring.md. The metrics are described in
# docs/metrics.md, and deploy/tests/alerts.py checks these rules against that page.
groups:
  - name: miraft
    rules:
      - alert: MiraftGroupUnserved
        expr: max by (job, group) (miraft_storage_group_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} has no leader: its keys are neither read nor written"
          action: "`miraft doctor` names the storage nodes to start. If most of them are lost for good: `miraft recover`"

      - alert: MiraftCommandsFail
        expr: sum by (job, code) (rate(miraft_proxy_errors_total{code=~"CLUSTERDOWN|UNKNOWN|MISCONF|OVERLOADED"}[2m])) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "Clients get the error {{ $labels.code }}"
          action: "docs/guarantees.md says what each of these errors means, `miraft doctor` what is wrong"

      - alert: MiraftClientsTurnedAway
        expr: sum by (job) (rate(miraft_proxy_rejected_connections_total[2m])) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "Proxies turn clients away"
          action: "There are more than `maxclients`, or clients of other machines and no password"

      - alert: MiraftReplicaMissing
        # Change the 3 if the cluster's `replication` is different.
        expr: sum by (job, group) (miraft_storage_group_voter) < 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} has {{ $value }} of 3 replicas"
          action: "`miraft doctor` names the storage node that is missing, or waits for a person"

      - alert: MiraftReplicaStandsStill
        expr: |
          delta(miraft_storage_group_applied_index[5m]) == 0
          and on (job, group) max by (job, group) (delta(miraft_storage_group_applied_index[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The replica of group {{ $labels.group }} on {{ $labels.instance }} gets no changes"
          action: "See the log of that storage node, and whether its disk is full"

      - alert: MiraftDiskFillsUp
        expr: miraft_storage_disk_free_bytes / miraft_storage_disk_size_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} free"
          action: "Enlarge the disk or delete keys; a group whose disks are all full refuses writes"

      - alert: MiraftDiskFullSoon
        expr: predict_linear(miraft_storage_disk_free_bytes[1h], 6 * 3600) < 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "At the rate of the last hour, the disk of {{ $labels.instance }} is full within six hours"
          action: "Enlarge the disk, or find the keys that grow on the console's page Keys"

      - alert: MiraftCommandsSlow
        # Change the 0.1 s to what your application needs.
        expr: max by (job) (miraft_cluster_latency_seconds{percentile="99"}) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One command in a hundred takes over {{ $value | humanizeDuration }}"
          action: "`miraft doctor` names a slow machine and the cause, and `miraft top` the slow commands"

      - alert: MiraftSyncsSlow
        expr: histogram_quantile(0.5, rate(miraft_storage_sync_duration_seconds_bucket[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A sync on {{ $labels.instance }} takes {{ $value | humanizeDuration }}"
          action: "Look for other work on that disk and for a used-up limit of its operations, or move to a faster one"

      - alert: MiraftElectionsFrequent
        expr: sum by (job, group) (changes(miraft_storage_group_leader[30m])) > 12
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} has changed its leader over six times in half an hour"
          action: "Unless servers are being restarted, `miraft doctor` looks for slow disks and long round trips"

      - alert: MiraftClockWrong
        expr: miraft_storage_clock_skew_seconds != 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is off by {{ $value }} s, so the node does not lead"
          action: "Repair the time synchronisation of that machine"

      - alert: MiraftBackupsFail
        expr: sum by (job) (rate(miraft_backup_failures_total[10m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Backups keep failing"
          action: "`miraft doctor` names the cause"

      - alert: MiraftBackupsBehind
        # Raise the 900 above the policy's `--moment-every`, or with `--log 0` above its `--copy-every`.
        expr: time() - (max by (job) (miraft_backup_restorable_timestamp_seconds) > 0) > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The writes of the last {{ $value | humanizeDuration }} cannot be restored from a backup"
          action: "`miraft doctor` names the cause; `miraft backup now` shows the progress of a running copy"

      - alert: MiraftCertificateExpires
        expr: miraft_certificate_expiry_timestamp_seconds - time() > 0 < 30 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.kind }} in {{ $labels.file }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          action: "Replace the file, for example with `miraft certs --renew`: see docs/operating/security.md"

      - alert: MiraftCertificateExpired
        expr: miraft_certificate_expiry_timestamp_seconds - time() <= 0
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.kind }} in {{ $labels.file }} of {{ $labels.instance }} has expired: new connections are refused"
          action: "Replace the file, for example with `miraft certs --renew`: see docs/operating/security.md"

      - alert: MiraftNotReady
        expr: miraft_ready == 0 or on (job, instance) miraft_role_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs but is not ready"
          action: "`miraft doctor` and the log of that process say what it waits for"

      - alert: MiraftMetaWithoutLeader
        expr: max by (job) (miraft_meta_leads) == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Meta has no leader: no process can take the place of another"
          action: "Start the meta nodes. If most of them are lost for good: `miraft recover`"

      - alert: MiraftMetaNodeMissing
        expr: sum by (job) (miraft_meta_is_voter) < max by (job) (miraft_meta_voters)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} meta nodes with a vote are there, and some are missing"
          action: "`miraft cluster metaraft members` lists them; start or replace the one that is away"

      - alert: MiraftMetaTooSmall
        expr: max by (job) (miraft_meta_voters) < 3 and on (job) max by (job) (sum by (job, group) (miraft_storage_group_voter)) >= 3
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The groups survive the loss of a machine, but meta, with {{ $value }} voters, does not"
          action: "`miraft doctor` says how to add voters"

      - alert: MiraftReplicaDamaged
        expr: max by (job) (miraft_cluster_damaged_replicas) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A replica is damaged without a healthy majority to be rebuilt from, or has writes that its group has lost"
          action: "`miraft doctor` names the file and the next step"

      - alert: MiraftReplicaRebuilt
        expr: delta(miraft_cluster_rebuilt_replicas[1h]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A damaged replica was replaced"
          action: "Check the disk that `miraft doctor` names"

      - alert: MiraftReplicasUnverified
        expr: max by (job) (miraft_cluster_unverified_checks) > 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last {{ $value }} checks have not found all replicas equal"
          action: "Run `miraft cluster verify`"

      - alert: MiraftImportProblem
        expr: max by (job) (miraft_cluster_import_problem) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A live import or its way back has stalled, or the wrong side or neither takes writes"
          action: "`miraft import status` names the cause and the next step"

      - alert: MiraftStandbyBehind
        expr: max by (job) (miraft_cluster_standby_lag_seconds) > 30
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The standby's copy is {{ $value }} seconds old"
          action: "`miraft standby status` names the cause and the next step"

      - alert: MiraftStandbyMissing
        expr: max by (job) (miraft_cluster_standby_unseen_seconds) > 30
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A standby has not followed this origin for {{ $value }} seconds"
          action: "Start the standby, or give it up with `miraft standby forget`"

      - alert: MiraftOriginFenced
        expr: max by (job) (miraft_cluster_fenced) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The cluster refuses writes, because its standby has been promoted"
          action: "`miraft standby status` names the next step"

      - alert: MiraftProcessDown
        expr: up{job=~".*miraft.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          action: "Start the process; its log says why it ended"
