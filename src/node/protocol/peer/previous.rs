//! The one message between nodes that differs: release 0.5 has a second kind for retention settings with a slack age.

use super::{PeerError, PeerFrame, Report, RetentionSettings, UNLIMITED, decode_peer_frame};
use crate::base::bytes::ByteWriter;
use crate::base::ids::GroupId;
use crate::protocol::frame::{Fields, Frame, FrameWriter, Protocol, kind};

const RETENTION_WITH_SLACK: u8 = 0x30;

/// Appends a report as one frame of this protocol.
pub fn encode_report(protocol: Protocol, report: &Report, group: GroupId, out: &mut Vec<u8>) {
    let settings = match report {
        Report::Retention(settings) if protocol == Protocol::Previous => settings,
        _ => return report.encode(group, out),
    };
    let kind = settings.slack_age_ns.map_or(kind::RETENTION, |_| RETENTION_WITH_SLACK);
    let mut frame = FrameWriter::begin(out, kind, group);
    frame.put_u64(settings.bytes.unwrap_or(UNLIMITED));
    frame.put_u64(settings.age_ns.unwrap_or(UNLIMITED));
    frame.put_u64(settings.slack_bytes);
    if let Some(slack_age_ns) = settings.slack_age_ns {
        frame.put_u64(slack_age_ns);
    }
    frame.finish();
}

/// Decodes a frame of this protocol from the peer port.
pub fn decode_frame(protocol: Protocol, frame: Frame<'_>) -> Result<PeerFrame<'_>, PeerError> {
    let has_slack_age = match (protocol, frame.header.kind) {
        (Protocol::Previous, kind::RETENTION) => false,
        (Protocol::Previous, RETENTION_WITH_SLACK) => true,
        _ => return decode_peer_frame(frame),
    };
    let mut f = Fields::without_tail(&frame)?;
    let settings = RetentionSettings {
        bytes: Some(f.u64("bytes")?).filter(|bytes| *bytes != UNLIMITED),
        age_ns: Some(f.u64("age_ns")?).filter(|age_ns| *age_ns != UNLIMITED),
        slack_bytes: f.u64("slack_bytes")?,
        slack_age_ns: has_slack_age.then(|| f.u64("slack_age_ns")).transpose()?,
    };
    f.finish()?;
    Ok(PeerFrame::Report { group: frame.header.group, report: Report::Retention(settings) })
}
