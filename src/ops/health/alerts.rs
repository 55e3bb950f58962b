//! The Prometheus alerts that cover the problems of `tercet status`.
//!
//! An operator who relies on alerts never sees a problem that only `tercet status` reports. So each [`Finding`](super::Finding) names its
//! alert, and a test checks that `tools/monitoring/tercet-alerts.yaml` has that alert. An alert does not determine the playbook, because
//! one alert can cover several causes.

/// Defines the enum and the names from one list, so that the test can't miss a variant.
macro_rules! define_alerts {
    ($($variant:ident,)*) => {
        /// An alert rule. Its name is `Tercet` and the name of the variant.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Alert {
            $($variant,)*
            /// No alert fires, because no exported metric shows the problem.
            NoMetric,
        }

        #[cfg(test)]
        const ALERT_NAMES: &[&str] = &[$(concat!("Tercet", stringify!($variant)),)*];
    };
}

define_alerts! {
    ArchiveHasGaps,
    CertificateExpires,
    ConsumerFailing,
    ConsumerStopped,
    DamagedData,
    DiskAlmostFull,
    FollowerBehind,
    IdsAlmostFull,
    LeaderChanges,
    NoCertificates,
    NoLeader,
    NoSpaceForServiceState,
    NoSpaceForTables,
    NodeDown,
    NodeNotReady,
    NodeRefusesClients,
    NodesCannotConnect,
    ServiceCannotBegin,
    ServiceMissing,
    ServiceNotWorking,
    ServiceOutputsWait,
    ServiceOutvoted,
    ServiceSnapshotOverdue,
    ServiceStatesDiffer,
    SeveralLeaders,
    SlowDisk,
    StandbyBehind,
    TablesAlmostFull,
    TablesNotWorking,
    TimersLate,
    TooManyClients,
    WrongClock,
}

#[cfg(test)]
mod tests {
    use super::ALERT_NAMES;

    const RULES: &str = include_str!("../../../tools/monitoring/tercet-alerts.yaml");

    #[test]
    fn each_alert_has_a_rule() {
        let rules: Vec<&str> =
            RULES.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
        let missing: Vec<_> = ALERT_NAMES.iter().filter(|name| !rules.contains(name)).collect();
        assert!(missing.is_empty(), "tools/monitoring/tercet-alerts.yaml lacks the alerts {missing:?}");
    }
}
