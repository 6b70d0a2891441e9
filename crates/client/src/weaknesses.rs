//! Decides which weaknesses of an engine a connection accepts.

use althing_engine_api::Error;
use althing_engine_api::engine::Weakness;

use crate::logging;

/// Fails on a serious weakness and logs a minor one, unless `accepted` names it.
pub(crate) fn check_weaknesses(
    engine: &str,
    weaknesses: &[Weakness],
    accepted: Option<&str>,
) -> Result<(), Error> {
    for weakness @ Weakness { word, found, remedy, is_grave } in weaknesses {
        if accepted.is_none_or(|accepted| is_accepted(word, accepted)) {
            continue;
        }
        if *is_grave {
            return Err(weakness.refusal(engine));
        }
        logging::warn!(engine, "{found} ({remedy}; `accept={word}` silences this)");
    }
    Ok(())
}

/// Returns whether the list `accepted` has the weakness `word`. `fsync` includes the lesser risk of
/// `full-page-writes`.
pub fn is_accepted(word: &str, accepted: &str) -> bool {
    Weakness::is_accepted(word, accepted)
        || word == "full-page-writes" && is_accepted("fsync", accepted)
}
