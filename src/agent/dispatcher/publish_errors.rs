//! The code and the text that a publisher gets when the batcher refuses its events.

use crate::protocol::client::PublishErrorCode;
use crate::protocol::frame::{
    FEATURE_CLUSTER_VERSION_5, FEATURE_CLUSTER_VERSION_7, FEATURE_CLUSTER_VERSION_8,
};

/// Older clients don't know the codes for ids, tables and times.
pub(super) const fn error_code_for(code: PublishErrorCode, features: u64) -> PublishErrorCode {
    let needed = match code {
        PublishErrorCode::NeedsUpgrade => FEATURE_CLUSTER_VERSION_5,
        PublishErrorCode::TablesFull | PublishErrorCode::TablesBehind => FEATURE_CLUSTER_VERSION_7,
        PublishErrorCode::BadTime => FEATURE_CLUSTER_VERSION_8,
        _ => 0,
    };
    if features & needed == needed { code } else { PublishErrorCode::Malformed }
}

pub(super) fn publish_error_text(code: PublishErrorCode) -> String {
    match code {
        PublishErrorCode::SequenceGap { expected } => {
            format!("sequence gap: send the event with sequence {expected} first")
        }
        PublishErrorCode::Fenced { epoch } => {
            format!(
                "another client has opened this producer (epoch {}); let only one client use the name",
                epoch.0
            )
        }
        PublishErrorCode::UnknownProducer => {
            "identity expired: the producer was deleted or idle for too long; open it again".to_owned()
        }
        PublishErrorCode::EventTooLarge { limit_bytes } => {
            format!("the event is larger than {limit_bytes} bytes; split it")
        }
        PublishErrorCode::NeedsUpgrade => "the cluster version is too old; upgrade all nodes".to_owned(),
        PublishErrorCode::TablesFull | PublishErrorCode::TablesBehind => {
            "the tables take no rows now; try again".to_owned()
        }
        PublishErrorCode::BadTime => "this row can't have a time; leave it out".to_owned(),
        PublishErrorCode::Malformed => "invalid encoding of the event; update the client".to_owned(),
        PublishErrorCode::NotAllowed => {
            "it may not use this producer; change the clients file of the nodes".to_owned()
        }
    }
}
