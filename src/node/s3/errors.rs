//! Turns a refusal of the server into its cause and a remedy. The server's own message is never shown, because it can repeat the signed
//! request.

use std::path::Path;
use std::time::{Duration, SystemTime};

use tercet_core::base::text::shown;
use tercet_core::base::units::utc_text;
use ureq::http::StatusCode;

use super::requests::{Action, Answer, Client, Request};
use crate::backup::StoreError;

/// Servers differ in the error for a wrong clock, but all send their time.
const CLOCK_ERROR_MAX: Duration = Duration::from_mins(5);

pub(super) fn explain(address: &Path, client: &Client, request: &Request<'_>, answer: &Answer) -> StoreError {
    let bucket = &client.bucket;
    let now = SystemTime::now();
    let differs =
        |time: &SystemTime| now.duration_since(*time).unwrap_or_else(|it| it.duration()) > CLOCK_ERROR_MAX;
    let wrong_time = answer.time.filter(differs).filter(|_| matches!(answer.status.as_u16(), 400 | 403));
    let region = answer.region.as_deref().or(answer.find_word("Region")).filter(|it| *it != bucket.region());
    let permission = match request.action {
        // Without the second one, AWS also denies the read of an object that doesn't exist.
        Action::Get => "s3:GetObject and s3:ListBucket",
        Action::Put => "s3:PutObject",
        Action::Delete => "s3:DeleteObject",
        Action::List { .. } => "s3:ListBucket",
    };
    let advice = match (answer.code().unwrap_or_default(), region, wrong_time) {
        ("InvalidAccessKeyId", ..) => "the server doesn't know this key; check AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL".to_owned(),
        ("ExpiredToken" | "InvalidToken" | "TokenRefreshRequired", ..) => {
            "the session has expired, or its token is wrong; renew AWS_SESSION_TOKEN and its key".to_owned()
        }
        ("NoSuchBucket", ..) => format!("the bucket '{}' doesn't exist; create it, or correct its name", bucket.name()),
        (_, Some(region), _) => format!("the bucket is in another region; set AWS_REGION={}", shown(region)),
        ("SignatureDoesNotMatch", ..) => "the signature is wrong; check AWS_SECRET_ACCESS_KEY".to_owned(),
        (.., Some(time)) => format!(
            "this machine's clock shows {}, but the server's shows {}; correct the clock",
            utc_text(now),
            utc_text(time)
        ),
        ("RequestTimeTooSkewed", ..) => "the clocks of this machine and the server differ; correct them".to_owned(),
        ("PermanentRedirect" | "AuthorizationQueryParametersError" | "AuthorizationHeaderMalformed", ..) => {
            format!("the bucket is not in the region {}; set AWS_REGION", bucket.region())
        }
        ("InvalidObjectState", ..) => {
            "an object is in an archive storage class; restore it there, and exclude the backup from that lifecycle rule".to_owned()
        }
        ("NotImplemented", ..) => {
            "the server lacks conditional writes; upgrade it, or back up into a directory".to_owned()
        }
        _ if answer.status == StatusCode::FORBIDDEN => {
            format!("access is denied; check AWS_ACCESS_KEY_ID, and allow it {permission}")
        }
        ("", ..) => "that is no answer of S3; check AWS_ENDPOINT_URL".to_owned(),
        _ => "see the log of the server".to_owned(),
    };
    StoreError::Unusable(format!(
        "{}: {} answers {}: {advice}",
        address.display(),
        client.host(),
        answer.describe()
    ))
}
