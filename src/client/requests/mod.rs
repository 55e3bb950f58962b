//! How requests are sent, and repeated until they are answered.

pub(super) mod leader_link;
pub(super) mod question;
pub(super) mod queue;
pub(super) mod single;
