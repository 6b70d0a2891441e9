//! What a section tells the overview.

use maud::Markup;

use crate::html::command::Command;
use crate::html::format::{Since, number};
use crate::html::parts::Tone;
use crate::view::View;

/// The state of one section.
pub(super) struct Survey {
    pub(super) summary: String,
    pub(super) chart: Option<Markup>,
    pub(super) findings: Vec<Finding>,
}

/// One thing that needs a person. With [`Tone::Plain`], it is only worth knowing.
pub(super) struct Finding {
    pub(super) tone: Tone,
    pub(super) link: String,
    pub(super) name: String,
    pub(super) problem: String,
    pub(super) why: Option<String>,
    pub(super) since: Option<Since>,
    pub(super) button: Option<Markup>,
    pub(super) command: Option<Command>,
}

impl Finding {
    pub(super) fn new(tone: Tone, link: &str, name: &str, problem: String) -> Self {
        let link = link.to_owned();
        let name = name.to_owned();
        Self { tone, link, name, problem, why: None, since: None, button: None, command: None }
    }

    /// Says that the overview has looked only at the first `count` items of a section.
    pub(super) fn incomplete(view: &View, route: &str, count: usize) -> Self {
        let count = number(count);
        let problem = t!(view, "Only the first {count} are checked", "仅检查了前 {count} 项");
        Self::new(Tone::Warm, &view.link(route, &[]), "", problem)
    }

    pub(super) fn why(self, why: impl Into<Option<String>>) -> Self {
        Self { why: why.into(), ..self }
    }

    pub(super) fn since(self, since: Option<Since>) -> Self {
        Self { since, ..self }
    }

    pub(super) fn button(self, button: Markup) -> Self {
        Self { button: Some(button).filter(|it| !it.0.is_empty()), ..self }
    }

    pub(super) fn command(self, command: Command) -> Self {
        Self { command: Some(command), ..self }
    }
}
