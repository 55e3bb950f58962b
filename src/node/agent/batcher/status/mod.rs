//! Figures about the log for operators and clients: gauges, the stages of latency, and the lag of standby nodes and consumers. This part
//! only reads the others, through a `View`.

pub(super) mod gauges;
pub(super) mod lag;
pub(super) mod retention;
pub(super) mod stages;
pub(super) mod standby;
pub(super) mod waiting;
pub(super) mod write_times;

pub struct Status {
    pub gauges: gauges::Gauges,
    pub retention: retention::RetentionGauges,
    pub standbys: standby::StandbyGauges,
    pub waiting: waiting::WaitingTimes,
}
