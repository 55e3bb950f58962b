//! The text that a publisher gets when the batcher refuses its events.

use tercet_core::protocol::client::PublishErrorCode;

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
        PublishErrorCode::IdsFull => "the cluster has no space for more ids; see `tercet ids`".to_owned(),
        PublishErrorCode::NoService => "the cluster has no such service; see `tercet status`".to_owned(),
        PublishErrorCode::ServiceNotReady => "the service can't reply now; try again".to_owned(),
        PublishErrorCode::BadTime => "this row can't have a time; leave it out".to_owned(),
        PublishErrorCode::Malformed => "invalid encoding of the event; update the client".to_owned(),
        PublishErrorCode::NotAllowed => {
            "it may not use this producer; change the clients file of the nodes".to_owned()
        }
    }
}
