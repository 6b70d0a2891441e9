//! Draws the result of `althing ring plan` as a text bar chart.

use super::analysis::Analysis;
use super::change::Change;
use super::show::percent;

/// Width of the longest bar, in characters.
const BAR_WIDTH: f64 = 48.0;

/// Maximum width of a node name, in characters.
const NAME_COLUMNS_MAX: usize = 20;

/// Draws a bar for each node in `shown`, with the share that it keeps, gains and loses. Two more
/// bars compare the share that moves on the ring with modulo hashing.
pub(super) fn chart(change: &Change, analysis: &Analysis, shown: &[usize]) -> String {
    let mut gained = vec![0.0; change.planned_nodes().len()];
    let mut lost = gained.clone();
    for moved in &analysis.moves {
        gained[moved.to] += moved.portion.share;
        lost[moved.from] += moved.portion.share;
    }
    let length = |node: usize| analysis.before[node].share.max(0.0) + gained[node];
    let longest = shown.iter().map(|node| length(*node)).fold(f64::MIN_POSITIVE, f64::max);
    let name = |node: usize| {
        crate::output::printable_truncated(
            change.planned_nodes()[node].name.as_bytes(),
            NAME_COLUMNS_MAX,
        )
    };
    let width = shown.iter().map(|node| name(*node).chars().count()).max().unwrap_or(0).max(6);
    let mut text = String::new();
    for &node in shown {
        let stays = (analysis.before[node].share - lost[node]).max(0.0);
        let bar = bar(&[('█', stays), ('▒', gained[node]), ('░', lost[node])], longest);
        text.push_str(format!("{:width$}  {bar}", name(node)).trim_end());
        text.push('\n');
    }
    text.push_str(&format!("{:width$}  █ kept  ▒ gained  ░ lost\n", ""));
    if analysis.keys > 0 {
        text.push('\n');
        for (label, share) in
            [("ring", analysis.total_moved().share), ("modulo", analysis.modulo.share)]
        {
            let bar = bar(&[('▒', share), (' ', 1.0 - share)], 1.0);
            text.push_str(&format!("{label:width$}  {bar} {} of all keys move\n", percent(share)));
        }
    }
    text
}

/// Draws a stacked bar. It rounds the end of each segment, not its length, so that rounding errors
/// do not accumulate.
fn bar(pieces: &[(char, f64)], longest: f64) -> String {
    let mut bar = String::new();
    let mut end = 0.0;
    let mut drawn = 0;
    for (character, length) in pieces {
        end += length / longest * BAR_WIDTH;
        let until = end.round() as usize;
        bar.extend(std::iter::repeat_n(*character, until.saturating_sub(drawn)));
        drawn = drawn.max(until);
    }
    bar
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bar_is_as_long_as_its_pieces_together() {
        assert_eq!(bar(&[('a', 0.5), ('b', 0.25)], 1.0), "a".repeat(24) + &"b".repeat(12));
        assert_eq!(bar(&[('a', 0.0), ('b', 0.0)], 1.0), "");
        // Three segments of half a column take two columns, not zero or three.
        let half = 0.5 / BAR_WIDTH;
        assert_eq!(bar(&[('a', half), ('b', half), ('c', half)], 1.0).chars().count(), 2);
    }
}
