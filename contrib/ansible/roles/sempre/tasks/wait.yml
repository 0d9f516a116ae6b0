---
- name: Wait for a healthy cluster
  vars:
    sempre_unready: >-
      {{ sempre_status.members | rejectattr('state', 'in', ['running', 'streaming', 'delayed', 'voting'])
         | map(attribute='name') | list }}
    sempre_new_warnings: >-
      {{ sempre_status.oddities | rejectattr('severity', 'eq', 'info')
         | rejectattr('id', 'in', sempre_before.oddities | map(attribute='id') | list) | list }}
  block:
    - name: Wait until every member works and no warning is new
      ansible.builtin.command: sempre --json status
      delegate_to: "{{ sempre_host }}"
      no_log: true
      changed_when: false
      register: sempre_status_result
      until:
        - sempre_status_result.rc | default(1) == 0
        - sempre_status.raft.quorum
        - sempre_engine == 'none' or sempre_status.writable or sempre_status.phase == 'following'
        - sempre_engine == 'none' or sempre_unready | length == 0
        - not sempre_upgraded or sempre_new_warnings | length == 0
      retries: "{{ sempre_retries }}"
      delay: 2

    - name: Keep the status from before the upgrade
      ansible.builtin.set_fact:
        sempre_before: "{{ sempre_status }}"
      no_log: true
      when: not sempre_upgraded
  rescue:
    - name: Stop the upgrade
      ansible.builtin.fail:
        msg: >-
          The upgrade has stopped, because the cluster is not healthy. `sempre status` on {{ sempre_host }} reports:
          {{ sempre_status.oddities | map(attribute='what') | join('; ') if sempre_status_result.rc | default(1) == 0 else sempre_error }}
