//! The rule for the names of producers, which publishers and administrators share.

use super::error::Error;
use crate::entry::validate_name;

pub(super) fn check_name(name: &str) -> Result<(), Error> {
    validate_name(name).map_err(|error| {
        Error::BadName(format!(
            "bad producer name: '{name}': {error}; use 1 to 255 bytes without control characters"
        ))
    })
}
