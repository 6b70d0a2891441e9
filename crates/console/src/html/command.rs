//! The commands that do the same as a page or an action.

use althing::health::{Scope, Thresholds};
use althing::queue::GroupName;
use althing_text::shell_quote;
use maud::{Html, html};

use crate::view::View;

/// A command line that is safe to paste into a shell.
#[derive(Clone, Default)]
pub(crate) struct Command {
    start: String,
    /// The options that name the server.
    server: String,
    arguments: Vec<String>,
    /// What follows the arguments, as it is written.
    end: &'static str,
}

impl Command {
    /// Starts `althing WORDS`, for a command that names no server.
    pub(crate) fn plain(words: &str) -> Self {
        Self { start: format!("althing {words}"), ..Self::default() }
    }

    /// Starts a command that takes `--engine`.
    pub(crate) fn on_engine(view: &View, words: &str) -> Self {
        match &view.servers().engine_option {
            Some(url) => Self::plain(words).server("--engine", url),
            None => Self::on_cluster(view, words),
        }
    }

    /// Starts a command that takes `--endpoints`.
    pub(crate) fn on_cluster(view: &View, words: &str) -> Self {
        let url = &view.servers().url;
        let scheme = if url.scheme() == "etcds" { "https://" } else { "" };
        let mut hosts = Vec::from_iter(url.hosts().iter().map(|host| host.with_port(2379)));
        // Without the flag, a variable of the viewer's shell would choose the store.
        if hosts.is_empty() {
            hosts.push("localhost:2379".to_owned());
        }
        let hosts = Vec::from_iter(hosts.iter().map(|host| format!("{scheme}{host}")));
        let mut command = Self::plain(words).server("--endpoints", &hosts.join(","));
        for option in ["cacert", "cert", "key"] {
            if let Some(file) = url.clone().take(option) {
                command = command.server(&format!("--{option}"), &file);
            }
        }
        url.user().into_iter().fold(command, |command, user| command.server("--user", user))
    }

    pub(crate) fn on_queue(view: &View, verb: &str, name: &GroupName) -> Self {
        let command = Self::on_engine(view, &format!("queue {verb}")).argument(name.queue());
        match name.group() {
            GroupName::DEFAULT => command,
            group => command.option("--group", group),
        }
    }

    pub(crate) fn on_outbox(view: &View, verb: &str) -> Self {
        let url = view.servers().outbox_url.clone();
        Self::plain(&format!("outbox {verb}")).server("--from", url.as_deref().unwrap_or("URL"))
    }

    /// Returns the command that checks the same as this console.
    pub(crate) fn doctor(view: &View) -> Self {
        let Scope { queues, thresholds, .. } = view.servers().health.scope();
        let mut options = Vec::from_iter(queues.iter().map(|it| ("--queue", it.short())));
        options.extend(view.servers().outbox_url.clone().map(|it| ("--outbox", it)));
        if *thresholds != Thresholds::DEFAULT {
            let times = [("--max-wait", thresholds.wait), ("--max-attempt", thresholds.attempt)];
            options.extend(times.map(|it| (it.0, humantime::format_duration(it.1).to_string())));
        }
        let start = Self::on_engine(view, "doctor").with_databases(view);
        options.iter().fold(start, |command, (name, value)| command.server(name, value))
    }

    /// Adds the databases that can have prepared transactions.
    pub(crate) fn with_databases(self, view: &View) -> Self {
        let databases = view.servers().databases.iter().map(|it| format!("{}={}", it.name, it.url));
        databases.fold(self, |command, it| command.server("--database", &it))
    }

    pub(crate) fn on_key(view: &View, verb: &str, key: &str) -> Self {
        Self::on_engine(view, &format!("kv {verb}")).argument(key)
    }

    pub(crate) fn server(mut self, name: &str, value: &str) -> Self {
        self.server += &option(name, value);
        self
    }

    pub(crate) fn option(mut self, name: &str, value: &str) -> Self {
        self.start += &option(name, value);
        self
    }

    pub(crate) fn argument(mut self, value: &str) -> Self {
        self.arguments.push(value.to_owned());
        self
    }

    /// Runs the command once for each ID.
    pub(crate) fn for_each_id(self, ids: &[String]) -> Self {
        if let [id] = ids {
            return self.option("--id", id);
        }
        let ids: Vec<_> = ids.iter().map(|it| shell_quote(it)).collect();
        let start = format!("for id in {}; do {} --id=\"$id\"", ids.join(" "), self.start);
        Self { start, end: "; done", ..self }
    }

    pub(crate) const fn followed_by(mut self, end: &'static str) -> Self {
        self.end = end;
        self
    }

    /// Returns the words before the server's options, and those after them.
    fn parts(&self) -> (String, String) {
        let arguments: String =
            self.arguments.iter().map(|it| format!(" {}", shell_quote(it))).collect();
        match self.arguments.iter().any(|it| it.starts_with('-')) {
            true => (self.start.clone(), format!(" --{arguments}{}", self.end)),
            false => (format!("{}{arguments}", self.start), self.end.to_owned()),
        }
    }

    pub(crate) fn show(&self, view: &View) -> Html {
        let (start, end) = self.parts();
        html! {
            div.command {
                code { (start) span.soft { (self.server) } (end) }
                button.copy type="button" data-copied=(t!(view, "Copied", "已复制")) {
                    (t!(view, "Copy", "复制"))
                }
            }
        }
    }

    /// Shows it as the last part of a page.
    pub(crate) fn footer(&self, view: &View) -> Html {
        html! {
            section.same {
                h2 {
                    (t!(view, "The same in a terminal", "在终端中执行"))
                    @if view.servers().has_password() {
                        (t!(view, " (add the password)", "（请补上密码）"))
                    }
                }
                (self.show(view))
            }
        }
    }
}

fn option(name: &str, value: &str) -> String {
    format!(" {name}{}{}", if value.starts_with('-') { '=' } else { ' ' }, shell_quote(value))
}

#[test]
fn a_shell_reads_each_name_as_one_argument() {
    for name in ["a b", "'; echo $(id) `id` \"\\", "-x", "", "a\u{202e}'\n!", "名 *"] {
        let (start, end) = Command::plain("get").option("--id", name).argument(name).parts();
        let script = format!("althing() {{ printf '%s\\0' \"$@\"; }}; {start}{end}");
        let printed = std::process::Command::new("bash").args(["-c", &script]).output();
        let expected = match name {
            "-x" => "get\0--id=-x\0--\0-x\0".to_owned(),
            _ => format!("get\0--id\0{name}\0{name}\0"),
        };
        assert_eq!(String::from_utf8_lossy(&printed.expect("bash runs").stdout), expected);
    }
}
