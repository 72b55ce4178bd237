// This file defines the metrics of protection policies.

package metrics

var (
	RecoveryPointAge = gauge("recovery_point_age_seconds", "Age of a volume's newest good snapshot or backup; +Inf if the policy has none; from the leader only.", "policy", "volume", "kind")
	MetaBackupAge    = gauge("meta_backup_age_seconds", "Age of a policy's newest backup of the metadata; +Inf if it has none; from the leader only.", "policy")
	PolicySubjects   = gauge("policy_subjects", "A policy's volumes and VMs that are selected, overdue, failed, drill_overdue, drill_failed or bad_backup; from the leader only.", "policy", "state")
	PolicyMissed     = counter("policy_missed_runs_total", "Scheduled runs that were skipped; from the leader only.", "policy")
	PolicyPaused     = gauge("policy_paused", "1 if a policy is paused, by a user or by a restore of the metadata; from the leader only.", "policy")
	StandbyAge       = gauge("standby_age_seconds", "Age of a standby's data, from the source's snapshot; +Inf if it has none; from the leader only.", "kind", "name", "id")
	Standbys         = gauge("standbys", "Volumes and VMs in each state of `cairn standby ls`, and promoted ones that are unprotected; from the leader only.", "state")
	Unprotected      = gauge("volumes_without_policy", "Volumes that no policy selects, if there is any policy; from the leader only.")
)
