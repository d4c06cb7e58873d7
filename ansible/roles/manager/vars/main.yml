---
manager_has_lock: "{{ common_cluster.Cluster.Spec.EncryptionConfig.AutoLockManagers }}"
manager_wants_lock: "{{ manager_has_lock if common_autolock is none else common_autolock | bool }}"
