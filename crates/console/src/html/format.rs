//! Turns numbers, times and users' bytes into text.

use std::fmt::Write as _;
use std::hash::{Hash, Hasher as _};
use std::time::{Duration, SystemTime};

use althing::health::Age;
use althing_text::is_unprintable;
use maud::{Html, ToHtml, html};

use crate::view::View;

/// The number of characters of a name or a reason in a table.
const LINE_CHARS_MAX: usize = 300;
/// The number of bytes of a value or a body on its own page.
pub(crate) const BODY_BYTES_MAX: usize = 64 << 10;

/// Returns a number with a comma between the thousands.
pub(crate) fn number(value: impl TryInto<u64>) -> String {
    let mut text = value.try_into().unwrap_or(u64::MAX).to_string();
    for at in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(at, ',');
    }
    text
}

pub(crate) fn rate(per_second: f64) -> String {
    match per_second {
        ..=0.0 => "0".to_owned(),
        ..9.95 => format!("{per_second:.1}"),
        _ => number(per_second.round() as u64),
    }
}

pub(crate) fn size(bytes: impl TryInto<u64>) -> String {
    let bytes = bytes.try_into().unwrap_or(u64::MAX);
    let unit = [(30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter().find(|it| bytes >> it.0 > 0);
    unit.map_or_else(
        || format!("{bytes} B"),
        |(shift, unit)| format!("{:.1} {unit}", bytes as f64 / (1_u64 << shift) as f64),
    )
}

/// Returns the value, or a dash if it is unknown. An unknown count is not 0.
pub(crate) fn or_dash(value: Option<impl ToHtml>) -> Html {
    html! { @if let Some(value) = value { (value) } @else { span.soft { "–" } } }
}

/// Returns a count that is faint at zero.
pub(crate) fn tally(count: u64) -> Html {
    html! { span.soft[count == 0] { (number(count)) } }
}

/// Returns a short name for a value, which is the same in every response.
pub(crate) fn digest(value: impl Hash) -> String {
    let mut hasher = fnv::FnvHasher::default();
    value.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

/// Returns the start of users' bytes as one line, with escapes for what would be invisible.
pub(crate) fn line(bytes: impl AsRef<[u8]>) -> String {
    let bytes = bytes.as_ref();
    let mut text = escape(&bytes[..bytes.len().min(4 * LINE_CHARS_MAX + 4)], &[]);
    if let Some((end, _)) = text.char_indices().nth(LINE_CHARS_MAX) {
        text.replace_range(end.., "…");
    }
    text
}

/// Returns a user's text, whose direction of writing does not affect its neighbours.
pub(crate) fn quoted(text: impl AsRef<[u8]>) -> Html {
    html! { bdi { (escape(text.as_ref(), &[])) } }
}

/// The start of a value or a body, with its whole size.
pub(crate) struct Body {
    text: String,
    pub(crate) bytes: usize,
}

impl Body {
    pub(crate) fn new(bytes: &[u8]) -> Self {
        let start = &bytes[..bytes.len().min(BODY_BYTES_MAX)];
        Self { text: escape(start, &['\n', '\r', '\t']), bytes: bytes.len() }
    }

    pub(crate) fn show(&self, view: &View) -> Html {
        let shown = size(BODY_BYTES_MAX);
        let all = size(self.bytes);
        html! {
            // The parser drops the first line end after the tag.
            pre.body { "\n" (self.text) }
            @if self.bytes > BODY_BYTES_MAX {
                p.note { (t!(view, "The first {shown} of {all}.", "共 {all}，仅显示前 {shown}。")) }
            }
        }
    }
}

fn escape(bytes: &[u8], kept: &[char]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match is_unprintable(character) && !kept.contains(&character) {
                true => text.extend(character.escape_default()),
                false => text.push(character),
            }
        }
        let _ = write!(text, "{}", chunk.invalid().escape_ascii());
    }
    text
}

impl View {
    pub(crate) fn age(&self, age: Age) -> String {
        let sign = if matches!(age, Age::Exactly(_)) { "" } else { "≥ " };
        format!("{sign}{}", self.duration(age.duration()))
    }

    /// Returns a number with its noun, whose English plural ends in `s`.
    pub(crate) fn count(&self, count: impl TryInto<u64>, english: &str, chinese: &str) -> String {
        let count = number(count);
        let plural = format!("{english}{}", if count == "1" { "" } else { "s" });
        format!("{count} {}", self.language.pick(&plural, chinese))
    }

    /// Returns a duration in its largest unit that it has twice, rounded down.
    pub(crate) fn duration(&self, duration: Duration) -> String {
        let seconds = duration.as_secs();
        let units = [(86_400, "d", "天"), (3600, "h", "小时"), (60, "min", "分钟")];
        let (unit, english, chinese) =
            units.into_iter().find(|it| seconds >= 2 * it.0).unwrap_or((1, "s", "秒"));
        format!("{}\u{a0}{}", seconds / unit, self.language.pick(english, chinese))
    }

    /// Returns a time as its distance from now. Its title has the time in UTC.
    pub(crate) fn time(&self, time: SystemTime) -> Html {
        let distance = self.duration(time.elapsed().unwrap_or_else(|it| it.duration()));
        let mut exact = String::new();
        // Formatting fails after the year 9999, and panics before 1970.
        let time = time.max(SystemTime::UNIX_EPOCH);
        let _ = write!(exact, "{}", humantime::format_rfc3339_seconds(time));
        html! {
            time datetime=(exact) title=(exact) {
                @if time.elapsed().is_ok() {
                    (t!(self, "{distance} ago", "{distance}前"))
                } @else {
                    (t!(self, "in {distance}", "{distance}后"))
                }
            }
        }
    }
}

#[test]
fn numbers_and_bytes_are_readable() {
    assert_eq!([0, 999, 1000, 1_234_567].map(number), ["0", "999", "1,000", "1,234,567"]);
    assert_eq!([1023, 1536, 3_u64 << 30].map(size), ["1023 B", "1.5 KiB", "3.0 GiB"]);
    assert_eq!(line(b"a\n\xff\xe2\x80\xae<b>"), "a\\n\\xff\\u{202e}<b>");
    assert_eq!(line("🦀".repeat(1000)), "🦀".repeat(LINE_CHARS_MAX) + "…");
}
