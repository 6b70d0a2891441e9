//! `althing gossip`: who is alive and which tags they have, without a server.

mod join;
mod keys;

use althing::ErrorKind;
use althing::gossip::{Event, Member, Remote};
use clap::{Args, Subcommand};
use futures_util::TryStreamExt as _;
use indicatif::HumanDuration;
use serde_json::{Map, Value, json};

use self::join::JoinArguments;
use self::keys::KeyArguments;
use crate::failure::Failure;
use crate::global::GlobalArguments;
use crate::input;
use crate::outcome::Outcome;
use crate::output::{self, Format, escaped_json, print, print_json, print_unless_closed};

const COLUMNS: [&str; 5] = ["name", "address", "status", "tags", "age"];

/// Subcommands of `althing gossip`.
#[derive(Debug, Subcommand)]
pub(crate) enum GossipCommand {
    /// Run a node until it is stopped
    Join(JoinArguments),
    /// List the living members, as one node sees them
    #[command(after_help = "Example:\n  althing gossip list --seed 10.0.0.5:7946 --tag role=web")]
    List {
        /// Also list those that have failed or left
        #[arg(long)]
        all: bool,
        /// List only the members with this tag; can be repeated
        #[arg(long, value_name = "KEY=VALUE", value_parser = parse_tag)]
        tag: Vec<(String, String)>,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Change the tags of one node, until it restarts
    #[command(
        after_help = "Example:\n  althing gossip tag --seed 10.0.0.7:7946 role=db --unset new"
    )]
    Tag {
        /// Tags to set
        #[arg(value_name = "KEY=VALUE", value_parser = parse_tag)]
        #[arg(required_unless_present = "unset")]
        set: Vec<(String, String)>,
        /// Tag to remove; can be repeated
        #[arg(long, value_name = "KEY")]
        unset: Vec<String>,
        /// The node whose tags change
        #[arg(long, value_name = "HOST:PORT")]
        seed: String,
        #[command(flatten)]
        keys: KeyArguments,
    },
    /// Print each living member, and then each one that joins, changes, fails or leaves
    #[command(after_help = "Example:\n  althing gossip watch --seed 10.0.0.5:7946 -o json")]
    Watch(Nodes),
}

/// The nodes that a command can ask.
#[derive(Args, Debug)]
pub(crate) struct Nodes {
    /// Node to ask; of several, the first that answers
    #[arg(long, value_name = "HOST:PORT", env = "ALTHING_GOSSIP_SEED", required = true)]
    seed: Vec<String>,
    #[command(flatten)]
    keys: KeyArguments,
}

/// Runs `althing gossip`.
pub(crate) async fn run(
    global: &GlobalArguments,
    command: GossipCommand,
) -> Result<Outcome, Failure> {
    let format = global.format();
    match command {
        GossipCommand::Join(arguments) => join::run(format, &arguments).await?,
        GossipCommand::List { all, tag, nodes } => {
            let ask = async |node: &Remote| match all {
                true => node.all_members().await,
                false => node.members().await,
            };
            let mut members = nodes.ask(global, ask).await?;
            members.retain(|it| tag.iter().all(|(key, value)| it.tags.get(key) == Some(value)));
            let document = json!({ "members": Vec::from_iter(members.iter().map(to_json)) });
            print_members(&members, document, format)?;
        }
        GossipCommand::Tag { set, unset, seed, keys } => {
            require_distinct(set.iter().map(|it| &it.0).chain(&unset))?;
            let set = set.iter().map(|(key, value)| (&**key, Some(&**value)));
            let changes = set.chain(unset.iter().map(|key| (&**key, None)));
            let member = remote(&seed, &keys, global)?.change_tags(changes).await?;
            print_members(std::slice::from_ref(&member), to_json(&member), format)?;
        }
        GossipCommand::Watch(nodes) => {
            let mut events = nodes.ask(global, async |node| node.watch().await).await?;
            while let Some(event) = events.try_next().await?
                && print_unless_closed(event_line(&event, format).as_bytes())?
            {}
        }
    }
    Ok(Outcome::Done)
}

impl Nodes {
    async fn ask<T>(
        &self,
        global: &GlobalArguments,
        ask: impl AsyncFn(&Remote) -> Result<T, althing::Error>,
    ) -> Result<T, Failure> {
        let mut problem: Option<althing::Error> = None;
        for seed in split_seeds(&self.seed) {
            match ask(&remote(seed, &self.keys, global)?).await {
                Ok(answer) => return Ok(answer),
                Err(error) if error.kind() == ErrorKind::Input => return Err(error.into()),
                // A refusal tells more than silence does.
                Err(error) => {
                    problem =
                        problem.filter(|it| it.kind() != ErrorKind::Unreachable).or(Some(error));
                }
            }
        }
        Err(problem.map_or_else(|| Failure::usage("--seed names no node"), Into::into))
    }
}

fn remote(seed: &str, keys: &KeyArguments, global: &GlobalArguments) -> Result<Remote, Failure> {
    let node = Remote::new(input::trim(seed)).timeout(global.timeout());
    Ok(keys.read()?.into_iter().fold(node, Remote::keys))
}

fn split_seeds(lists: &[String]) -> impl Iterator<Item = &str> {
    lists.iter().flat_map(|list| input::split_list(list)).flat_map(str::split_whitespace)
}

fn parse_tag(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

fn require_distinct<'a>(keys: impl Iterator<Item = &'a String>) -> Result<(), Failure> {
    let mut seen = std::collections::BTreeSet::new();
    keys.into_iter().find(|key| !seen.insert(*key)).map_or(Ok(()), |key| {
        Err(Failure::usage(format!("the tag {key:?} is given twice"))
            .hint("a tag has one value; for several roles, write web=yes db=yes"))
    })
}

fn print_members(members: &[Member], document: Value, format: Format) -> Result<(), Failure> {
    let rows = members.iter().map(|member| cells(member, format));
    match format {
        Format::Json => print_json(document),
        Format::Raw => {
            print(String::from_iter(rows.map(|it| output::tab_separated_row(&it))).as_bytes())
        }
        Format::Table => {
            let mut table = output::table(&COLUMNS);
            table.add_rows(rows);
            print(output::table_text(&table).as_bytes())
        }
    }
}

fn event_line(Event { change, member, .. }: &Event, format: Format) -> String {
    if format == Format::Json {
        let mut document = to_json(member);
        document["event"] = change.name().into();
        return escaped_json(document) + "\n";
    }
    let [name, address, _, tags, age] = cells(member, format);
    output::tab_separated_row(&[change.name().to_owned(), name, address, tags, age])
}

fn cells(member: &Member, format: Format) -> [String; 5] {
    let quote =
        |it: &str| if it.contains([' ', '\'']) { output::shell_quote(it) } else { it.into() };
    let tags = Vec::from_iter(member.tags.iter().map(|(key, it)| format!("{key}={}", quote(it))));
    let age = match format {
        Format::Table => format!("{:#}", HumanDuration(member.age)),
        _ => member.age.as_secs().to_string(),
    };
    let status = member.status.name().to_owned();
    [member.name.to_string(), member.address.to_string(), status, tags.join(" "), age]
}

fn to_json(member: &Member) -> Value {
    let tags = member.tags.iter().map(|(key, value)| (key.to_owned(), value.into()));
    json!({
        "address": member.address.to_string(),
        "age_seconds": member.age.as_millis() as f64 / 1000.0,
        "name": member.name.as_str(),
        "status": member.status.name(),
        "tags": Map::from_iter(tags),
    })
}
