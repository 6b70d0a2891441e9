//! A cron expression in a time zone, and its ticks.

use std::time::SystemTime;

use althing_engine_api::{Error, ErrorKind, clock};
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

/// The times of a schedule.
///
/// An expression has the five fields of a crontab, or six with the seconds first, or is a name such
/// as `@daily`. If daylight saving skips its time of day, it ticks at the end of the gap. If that
/// time occurs twice, it ticks the first time. An expression with `*` or `/` in its time follows
/// the clock instead: it has no tick in a skipped hour, and all of them in a repeated one.
#[derive(Clone, Debug)]
pub struct Cron {
    expression: String,
    pattern: croner::Cron,
    zone: TimeZone,
}

impl Cron {
    /// Reads an expression in UTC.
    ///
    /// # Errors
    /// It is invalid, never ticks, or has another meaning in Quartz or AWS.
    pub fn new(expression: &str) -> Result<Self, Error> {
        let fields: Vec<_> = expression.trim_start_matches('\u{feff}').split_whitespace().collect();
        let expression = fields.join(" ");

        let invalid = |reason: &dyn std::fmt::Display| {
            Error::new(
                ErrorKind::Input,
                format!("invalid cron expression `{expression}`: {reason}"),
            )
            .with_hint("write MINUTE HOUR DAY MONTH WEEKDAY, such as `30 2 * * MON-FRI`")
        };
        if let Some(reason) = find_ambiguity(&fields) {
            return Err(invalid(&reason));
        }

        let parser = CronParser::builder().seconds(Seconds::Optional).year(Year::Disallowed);
        let parser = parser.fixed_time_rule(FixedTimeRule::NoWildcard).build();
        let pattern = parser.parse(&expression).map_err(|error| match error.to_string() {
            text if text.contains("Range out of bounds") => {
                invalid(&"a range leaves its field or wraps around; write `22-23,0-2` for `22-2`")
            }
            text => invalid(&text),
        })?;

        let cron = Self { expression: expression.clone(), pattern, zone: TimeZone::UTC };
        cron.next_after(clock::system_time())
            .map(|_| cron)
            .ok_or_else(|| invalid(&"it never ticks"))
    }

    /// Reads the expression in a time zone of the IANA database, such as `Europe/Berlin`.
    ///
    /// # Errors
    /// There is no such zone.
    pub fn zone(self, name: &str) -> Result<Self, Error> {
        let zone = TimeZone::get(name.trim()).ok().filter(|zone| zone.iana_name().is_some());
        let zone = zone.ok_or_else(|| {
            let names: Vec<_> =
                jiff::tz::db().available().map(|known| known.as_str().to_owned()).collect();
            let city = format!("/{}", name.to_ascii_lowercase().replace(' ', "_"));
            let nearest = names.iter().find(|known| known.to_ascii_lowercase().ends_with(&city));

            let nearest = nearest.map(String::as_str).or_else(|| {
                crate::queue::operating::most_similar_name(
                    name,
                    names.iter().map(String::as_str).filter(|known| known.contains('/')),
                )
            });

            Error::new(ErrorKind::Input, format!("unknown time zone `{name}`"))
                .with_hint(format!("write a name such as `{}`", nearest.unwrap_or("Europe/Berlin")))
        })?;
        Ok(Self { zone, ..self })
    }

    /// Returns the expression, with single spaces.
    pub fn expression(&self) -> &str {
        &self.expression
    }

    /// Returns the name of the time zone.
    pub fn zone_name(&self) -> &str {
        self.zone.iana_name().unwrap_or("UTC")
    }

    /// Returns the first tick after `time`.
    pub fn next_after(&self, time: SystemTime) -> Option<SystemTime> {
        let next = self.pattern.find_next_occurrence(&self.in_zone(time)?, false).ok()?;
        next.timestamp().try_into().ok()
    }

    /// Returns the ticks after `time`.
    pub fn ticks_after(&self, time: SystemTime) -> impl Iterator<Item = SystemTime> {
        std::iter::successors(self.next_after(time), |tick| self.next_after(*tick))
    }

    /// Returns the last `count` ticks after `since` and up to `until`, oldest first.
    pub(super) fn last_ticks(
        &self,
        since: SystemTime,
        until: SystemTime,
        count: usize,
    ) -> Vec<SystemTime> {
        // The window grows, so that a long outage of a frequent schedule is not walked through.
        let mut span = std::time::Duration::from_secs(2);
        loop {
            let start = until.checked_sub(span).map_or(since, |start| start.max(since));
            let mut ticks: Vec<_> =
                self.ticks_after(start).take_while(|tick| *tick <= until).collect();
            if ticks.len() >= count || start == since {
                return ticks.split_off(ticks.len().saturating_sub(count));
            }
            span *= 2;
        }
    }

    /// Formats a time in RFC 3339, with the offset that the zone has then.
    pub fn format(&self, time: SystemTime) -> String {
        self.in_zone(time)
            .map(|zoned| zoned.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string())
            .unwrap_or_default()
    }

    /// Returns the time in the zone, without its fraction of a second.
    fn in_zone(&self, time: SystemTime) -> Option<ZonedDateTime> {
        let second = Timestamp::try_from(time).ok()?.as_second();
        Some(Timestamp::from_second(second).ok()?.to_zoned_datetime(self.zone.clone()))
    }
}

/// Returns why `fields` would tick at other times than their author expects.
fn find_ambiguity(fields: &[&str]) -> Option<&'static str> {
    let (&weekday, others) = fields.split_last()?;
    let day = fields.len().checked_sub(3).map(|index| fields[index]);
    let is_misplaced = |(index, field): (usize, &&str)| *field == "?" && index + 3 != fields.len();
    let has_number =
        weekday.split(['#', '/']).next()?.contains(|letter: char| letter.is_ascii_digit());

    if fields[0].contains('=') {
        Some("the time zone is a setting of its own")
    } else if others.iter().enumerate().any(is_misplaced) {
        Some("it has no field for the year, and a sixth field is the seconds, which come first")
    } else if day == Some("?") && has_number {
        Some("Quartz and AWS count weekdays from 1 for Sunday, and cron from 0; use their names")
    } else if day.is_some_and(|day| day.starts_with("*/")) && !["*", "?"].contains(&weekday)
        || weekday.starts_with("*/") && !matches!(day, Some("*" | "?"))
    {
        Some("crons differ on a step beside the other field of days; list the days instead")
    } else if fields
        .iter()
        .rev()
        .zip([7, 12, 31, 24, 60, 60])
        .any(|(field, count)| has_step_over(field, count))
    {
        Some("a step starts again with each hour or day, so it cannot be longer than its field")
    } else {
        None
    }
}

fn has_step_over(field: &str, count: u32) -> bool {
    field
        .split(',')
        .any(|part| part.split_once('/').and_then(|step| step.1.parse().ok()) > Some(count))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(text: &str) -> SystemTime {
        text.parse::<Timestamp>().expect("a time").try_into().expect("in range")
    }

    /// Returns the day, time and offset of the next three ticks in Berlin.
    fn next(expression: &str, after: &str) -> String {
        let cron = Cron::new(expression).and_then(|it| it.zone("europe/berlin")).expect("valid");
        let ticks = cron.ticks_after(time(after)).take(3).map(|it| cron.format(it));
        ticks.map(|it| format!("{}{}", &it[8..16], &it[19..22])).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_time_of_day_ticks_once_when_the_clocks_change() {
        let spring = "2027-03-27T00:00:00Z";
        let autumn = "2027-10-30T00:00:00Z";
        assert_eq!(next("30 2 * * *", spring), "27T02:30+01 28T03:00+02 29T02:30+02");
        assert_eq!(next("30 2 * * *", autumn), "30T02:30+02 31T02:30+02 01T02:30+01");
        assert_eq!(next("30 2,14 31 * *", autumn), "31T02:30+02 31T14:30+01 31T02:30+01");
        let second_pass = "2027-10-31T01:10:00Z";
        assert_eq!(next("30 2 * * *", second_pass), "01T02:30+01 02T02:30+01 03T02:30+01");
    }

    #[test]
    fn an_interval_follows_the_clock() {
        let spring = "2027-03-28T00:00:00.5Z";
        let autumn = "2027-10-31T00:00:00.5Z";
        assert_eq!(next("30 * * * *", spring), "28T01:30+01 28T03:30+02 28T04:30+02");
        assert_eq!(next("30 * * * *", autumn), "31T02:30+02 31T02:30+01 31T03:30+01");
    }

    #[test]
    fn what_could_mean_two_things_is_refused() {
        for text in [
            "",
            "* * * *",
            "61 * * * *",
            "0 0 30 2 *",
            "0 12 * * ? *",
            "0 0 12 ? * 2",
            "@reboot",
            "*/90 * * * *",
            "CRON_TZ=UTC 0 0 * * *",
            "0 0 */2 * MON",
            "0 0 0 * * * 2030",
        ] {
            assert!(Cron::new(text).is_err(), "{text}");
        }
        for text in ["0 0 12 ? * MON#2", "0 0 12 * * ?", " 0\t0 * jan sun ", "0 0 * * 7", "@daily"]
        {
            assert!(Cron::new(text).is_ok(), "{text}");
        }
    }

    #[test]
    fn the_last_ticks_of_a_long_outage_are_found() {
        let since = time("2020-01-01T00:00:00Z");
        let until = time("2027-01-01T00:00:00.5Z");
        let last = |text, count| Cron::new(text).expect("valid").last_ticks(since, until, count);
        assert_eq!(last("* * * * * *", 1), [time("2027-01-01T00:00:00Z")]);
        assert_eq!(last("0 0 29 2 *", 9), ["2020-02-29T00:00Z", "2024-02-29T00:00Z"].map(time));
    }
}
