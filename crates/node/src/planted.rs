//! A planted bug, which proves that a checker of real histories detects stale reads.

/// Whether a linearizable read skips its confirmation by the leader. That needs a build with the
/// feature `planted-bugs`, and `ALTHING_PLANTED_BUG=stale-reads`.
pub(crate) fn reads_are_stale() -> bool {
    cfg!(feature = "planted-bugs")
        && std::env::var_os("ALTHING_PLANTED_BUG").is_some_and(|bug| bug == "stale-reads")
}
