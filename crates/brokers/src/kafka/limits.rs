//! Finds the settings of a topic by which Kafka deletes what Althing still needs.
//!
//! Althing creates its topics without them. One that an operator or the broker has created has the
//! broker's defaults, which delete every record after seven days.

use std::collections::HashMap;
use std::time::Duration;

use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind, clock};

use super::topic::Topic;

/// How long a client relies on the settings that it has read.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The settings that keep every record. A register needs only its newest records, so it is not
/// checked for `retention.bytes`.
pub(super) const KEEPING: [(&str, &str); 3] =
    [("cleanup.policy", "delete"), ("retention.ms", "-1"), ("retention.bytes", "-1")];

/// The topics that have recently passed, each with the time of its check.
#[derive(Debug, Default)]
pub(super) struct Checked(Mutex<HashMap<String, Duration>>);

impl Checked {
    /// Fails if Kafka would delete messages of `topic`.
    pub(super) async fn log(&self, topic: &Topic) -> Result<(), Error> {
        self.check(topic, &KEEPING).await
    }

    /// Fails if Kafka would delete the current value of the register on `topic`.
    pub(super) async fn register(&self, topic: &Topic) -> Result<(), Error> {
        self.check(topic, &KEEPING[..2]).await
    }

    async fn check(&self, topic: &Topic, needed: &[(&str, &str)]) -> Result<(), Error> {
        let name = topic.name();
        let start = clock::now();
        let is_recent = |time: &Duration| clock::since(*time) < CHECK_INTERVAL;
        if self.0.lock().get(name).is_some_and(is_recent) {
            return Ok(());
        }
        let settings = topic.settings().await?;
        let mut found = Vec::new();
        let mut remedies = Vec::new();
        for (key, wanted) in needed {
            if let Some(value) = settings.get(*key).filter(|it| it != wanted) {
                found.push(format!("{key}={value}"));
                remedies.push(format!("{key}={wanted}"));
            }
        }
        if !found.is_empty() {
            let found = found.join(" and ");
            let remedy = remedies.join(",");
            let message = format!("Kafka would drop records of the topic {name} by its {found}");
            return Err(Error::new(ErrorKind::Server, message).with_hint(format!(
                "run `kafka-configs.sh --bootstrap-server HOST --alter --topic {name} \
                 --add-config {remedy}`"
            )));
        }
        let mut checked = self.0.lock();
        checked.retain(|_, time| is_recent(time));
        checked.insert(name.to_owned(), start);
        Ok(())
    }
}
