# Alert rules for Prometheus. Name this file under `rule_files`, and the HTTP addresses of the brokers as targets.
groups:
  - name: tidelog
    rules:
      - alert: TidelogPartitionsWithoutLeader
        expr: sum by (instance) (tidelog_partitions{role="without-leader"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions on {{ $labels.instance }} have no leader that this broker reaches"
          action: "tidelog cluster health names those that reject writes; start the brokers that are down"
      - alert: TidelogBrokerDown
        expr: up{job="tidelog"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "the broker at {{ $labels.instance }} does not answer"
          action: "start it again; tidelog cluster health tells what is missing meanwhile"
      - alert: TidelogMetadataWithoutLeader
        expr: tidelog_metadata_led == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} knows no leader of the metadata: topics cannot be created or changed"
          action: "a majority of the voting brokers has to be up and connected; tidelog cluster members names them"
      - alert: TidelogDamagedSegments
        expr: increase(tidelog_damaged_segments_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} found corrupted segments, and repairs them from other replicas"
          action: "check the disk: it returns other bytes than were written"
      - alert: TidelogCleanupFails
        expr: increase(tidelog_cleanups_failed_total[10m]) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has failed to delete or compact old records for half an hour"
          action: "its log says why; the disk fills up meanwhile"
      - alert: TidelogDiskNearlyFull
        expr: tidelog_disk_free_bytes / tidelog_disk_bytes < 0.1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk left"
          action: "below disk_reserve_bytes the broker accepts no records; free space, or lower the retention of large topics"
      - alert: TidelogUnderReplicated
        expr: tidelog_partitions_under_replicated > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions led by {{ $labels.instance }} are under-replicated"
          action: "start the broker that is down, or replace it"
      - alert: TidelogReplicasOffline
        expr: tidelog_replicas_offline > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} have stopped or cannot write"
          action: "see the broker's log for the failing system call; the broker reopens them once that works"
      - alert: TidelogGroupBehind
        expr: tidelog_group_lag_seconds > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "group {{ $labels.group }} is {{ $value | humanizeDuration }} behind"
          action: "tidelog group describe tells in which partitions, and who reads them"
      - alert: TidelogQueueMissedRecords
        expr: sum by (queue) (increase(tidelog_queue_settled_total{outcome="missed"}[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "records were deleted before queue {{ $labels.queue }} had settled them"
          action: "check the free disk space, and retention_hold_ms of the queue"
      - alert: TidelogOrphanedTransaction
        expr: sum(tidelog_transactions_orphaned) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "a transaction that its coordinator has lost holds back committed readers"
          action: "tidelog transaction list prints the commands that end it"
      - alert: TidelogLongTransaction
        expr: max(tidelog_transaction_oldest_seconds) > 300
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "a transaction has been open for {{ $value | humanizeDuration }}, and holds back committed readers"
          action: "tidelog transaction list names it; abort it if its producer is gone"
      - alert: TidelogUploadsStalled
        expr: tidelog_tier_waiting_bytes > 0 and changes(tidelog_tier_stored_bytes[5m]) == 0
        for: 2h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has uploaded nothing for two hours, although records of tiered topics wait"
          action: "tidelog cluster health names the cause; with a segment_ms above an hour, raise the time of this rule"
      - alert: TidelogSlowDisk
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(tidelog_storage_sync_seconds_bucket[5m]))) > 0.5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "one sync in a hundred takes longer than {{ $value | humanizeDuration }} on {{ $labels.instance }}"
          action: "acknowledgements wait for these syncs; check what else uses the disk"
      - alert: TidelogElections
        expr: sum(increase(tidelog_elections_won_total[15m])) > 5 * clamp_min(sum(tidelog_partitions{role="leader"}), 20)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "partitions have changed their leaders more than 5 times each within a quarter of an hour"
          action: "look for brokers that restart, and for broken connections"
