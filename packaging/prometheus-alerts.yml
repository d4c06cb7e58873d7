# Alert rules for Prometheus: add this file to `rule_files`. They expect that all nodes of a swarm are
# scraped by one job, each at the address of its `swarmd --metrics-addr`.
#
# Rules about nodes, services, disks and certificates take the leader's own alerts (`swarm alert ls`),
# with their delays and silences.
groups:
  - name: swarm
    rules:
      - alert: SwarmWithoutLeader
        expr: max by (job) (swarm_raft_has_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: The managers of {{ $labels.job }} have no leader, so nothing can be changed.
          description: >-
            Containers keep running. Restore enough managers for a quorum, or recover with the
            survivor: swarm init --force-new-cluster.

      - alert: SwarmMajorityAtRisk
        expr: max by (job, rule, object) (swarm_alerts{rule="quorum-at-risk"} and on (instance) swarm_manager_leader == 1) > 0
        labels: {severity: warning}
        annotations:
          summary: "The swarm will lose its quorum if one more manager fails."
          description: swarm alert inspect {{ $labels.object }} says what it affects, and what to do.

      - alert: SwarmNodeDown
        expr: max by (job, rule, object) (swarm_alerts{rule=~"node-down|manager-locked"} and on (instance) swarm_manager_leader == 1) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.object }} is down or locked."
          description: swarm alert inspect {{ $labels.object }} says what it affects, and what to do.

      - alert: SwarmNodeError
        expr: swarm_node_error == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot participate in its swarm."
          description: Its containers keep running. swarm info on that node shows the reason; a locked manager needs swarm unlock.

      - alert: SwarmServiceShortOfTasks
        expr: max by (job, rule, object) (swarm_alerts{rule=~"crash-loop|task-pending|route-down"} and on (instance) swarm_manager_leader == 1) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.object }} lacks tasks: {{ $labels.rule }}."
          description: swarm alert inspect {{ $labels.object }} says what it affects, and what to do.

      - alert: SwarmCommitsSlow
        expr: >-
          histogram_quantile(0.99, sum by (instance, le) (rate(swarm_raft_transaction_latency_seconds_bucket[5m])))
          > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Changes take {{ $value | humanizeDuration }} on {{ $labels.instance }}.
          description: A manager needs a disk that syncs within milliseconds, and managers need a fast network between them.

      - alert: SwarmElections
        expr: changes(swarm_raft_term[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: The managers keep electing a new leader.
          description: The network between them loses packets, or a machine stalls for seconds.

      - alert: SwarmCertificateEnds
        # Nodes renew it when half to four fifths of its time have passed.
        expr: >-
          swarm_node_certificate_expiry_seconds - time()
          < 0.15 * (swarm_node_certificate_expiry_seconds - swarm_node_certificate_start_seconds)
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
          description: Nodes renew it automatically. swarm info on that node shows why this one could not.

      - alert: SwarmRouteCertificateFailed
        expr: max by (job, rule, object) (swarm_alerts{rule="certificate"} and on (instance) swarm_manager_leader == 1) > 0
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.object }} has failed or expires soon."
          description: swarm alert inspect {{ $labels.object }} says what it affects, and what to do.

      - alert: SwarmDiskFull
        expr: max by (job, rule, object) (swarm_alerts{rule="disk"} and on (instance) swarm_manager_leader == 1) > 0
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.object }} is full, or soon will be."
          description: swarm alert inspect {{ $labels.object }} says what it affects, and what to do.

      # All other rules, also those of later versions.
      - alert: SwarmAlert
        expr: max by (job, rule, object) (swarm_alerts{rule!~"quorum-at-risk|node-down|manager-locked|crash-loop|task-pending|route-down|certificate|disk"} and on (instance) swarm_manager_leader == 1) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.object }}: {{ $labels.rule }}."
          description: swarm alert inspect {{ $labels.object }} says what it affects, and what to do.

      - alert: SwarmNetworkChangedByOthers
        expr: increase(swarm_network_repairs_total[30m]) > 10
        labels: {severity: warning}
        annotations:
          summary: Another program keeps changing interfaces or firewall rules of swarmd on {{ $labels.instance }}.
          description: The daemon's log shows what it restored (network_repaired).

      - alert: SwarmApiFails
        expr: increase(swarm_api_crashes_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Requests to the API of {{ $labels.instance }} fail because of an error in swarmd.
          description: The daemon's log has the reason (request_failed).

      - alert: SwarmContainerNearMemoryLimit
        expr: container_memory_working_set_bytes / container_spec_memory_limit_bytes > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} uses {{ $value | humanizePercentage }} of its memory."
          description: The kernel kills a container that exceeds its memory limit.
