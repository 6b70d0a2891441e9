//! Parses the node list of `althing ring`, from `--nodes` or `--nodes-file`.

use std::net::Ipv6Addr;
use std::path::PathBuf;

use althing_ring::formats::Server;
use clap::Args;
use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory as _};

use crate::failure::{Failure, Kind};
use crate::input;
use crate::output::{is_unprintable, redact};

/// Column headings of exported lists.
const CSV_HEADINGS: [&str; 6] = ["address", "host", "hostname", "name", "node", "server"];

const SYNTAX_HINT: &str =
    "write host:port, host:port=weight or name@host:port=weight, separated by commas";

/// The two alternative sources of the node list.
#[derive(Args, Clone, Debug)]
#[group(required = true, multiple = false)]
pub(super) struct NodeArguments {
    /// Nodes in configuration order, each `[name@]host:port[=weight]`
    #[arg(long, value_name = "NODE,..")]
    nodes: Option<String>,
    /// File with one node per line
    #[arg(long, value_name = "FILE")]
    nodes_file: Option<PathBuf>,
}

impl NodeArguments {
    /// Returns the nodes in the order given.
    pub(super) fn read(&self) -> Result<Vec<Server>, Failure> {
        match (&self.nodes, &self.nodes_file) {
            (Some(list), _) => parse_list(list, "--nodes"),
            (None, Some(path)) => {
                let source = path.display().to_string();
                let text = input::read_file(path).map_err(|error| {
                    Failure::new(Kind::Other, format!("cannot read {source}")).cause(error)
                })?;
                parse_list(&text, &source)
            }
            (None, None) => unreachable!("clap requires --nodes or --nodes-file"),
        }
    }
}

/// Parses one node. An error names the node and `source`, its option or file.
pub(super) fn parse(text: &str, source: &str) -> Result<Server, Failure> {
    let parts = text.split_inclusive(['=', '@']).flat_map(|part| {
        let (word, separator) = part.split_at(part.trim_end_matches(['=', '@']).len());
        [word.trim(), separator]
    });
    let server = parts
        .collect::<String>()
        .parse()
        .map_err(|cause| invalid_node_error(text, source, cause))?;
    syntax_problem(&server).map_or(Ok(server), |cause| Err(invalid_node_error(text, source, cause)))
}

fn parse_list(text: &str, source: &str) -> Result<Vec<Server>, Failure> {
    let nodes: Vec<Server> =
        input::split_list(text).map(|item| parse(item, source)).collect::<Result<_, _>>()?;
    let Some(first) = nodes.first().map(Server::address) else {
        let failure = Failure::usage(format!("there are no nodes in {source}"));
        return Err(failure.cause("a ring needs at least one node").hint(SYNTAX_HINT));
    };
    // A number is a valid name. After another name in a row of a table, it is a column.
    let is_number = |text: &&str| text.bytes().all(|byte| byte.is_ascii_digit());
    let has_hosts = nodes.iter().any(|node| node.address().contains([':', '.']));
    let column = |line| input::split_list(line).skip_while(is_number).find(is_number);
    if (has_hosts || text.trim().contains('\n'))
        && let Some(number) = text.lines().find_map(column)
    {
        return Err(invalid_node_error(
            number,
            source,
            "it looks like a weight or a port in a CSV column",
        ));
    }
    let first_line = text.lines().find(|line| input::split_list(line).next().is_some());
    let is_heading =
        |word: &&str| first.trim_end_matches('s').eq_ignore_ascii_case(word.trim_end_matches('s'));
    if CSV_HEADINGS.iter().any(is_heading)
        && first_line.is_some_and(|line| !line.contains([':', '.', '=']))
        && has_hosts
    {
        return Err(invalid_node_error(
            first,
            source,
            "it looks like a column heading; put # before it",
        ));
    }
    Ok(nodes)
}

/// Returns why `server` is not a valid name, `host:port` or socket path, or `None` if it is valid.
/// The ring itself accepts any text as a node and would assign keys to it.
fn syntax_problem(server: &Server) -> Option<&'static str> {
    let is_punctuation = |c: char| match c {
        ';' | '"' | '\'' | '`' | '|' => true,
        _ => !c.is_ascii() && c.general_category_group() == GeneralCategoryGroup::Punctuation,
    };
    let address = server.address();
    for text in server.name().into_iter().chain([address]) {
        if text.contains(is_unprintable) {
            return Some("it contains an invisible character");
        }
        if text.contains(is_punctuation) || text.starts_with('#') {
            return Some("it contains quotes or punctuation; only a plain comma separates nodes");
        }
    }
    let (host, port) = address.rsplit_once(':')?;
    let is_bracketed = |host: &str| host.starts_with('[') && host.ends_with(']');
    if address.contains('/')
        || input::normalize(host) == "unix"
        || is_bracketed(address)
        || address.parse::<Ipv6Addr>().is_ok()
    {
        None
    } else if host.contains(':') && !is_bracketed(host) {
        Some("it has too many colons; a weight follows `=`, and IPv6 needs brackets")
    } else {
        port.parse::<u16>().is_err().then_some("its port is not a number up to 65535")
    }
}

fn invalid_node_error(text: &str, source: &str, cause: impl std::fmt::Display) -> Failure {
    let text = crate::output::printable_truncated(redact(text).as_bytes(), 60);
    Failure::usage(format!("invalid node `{text}` in {source}")).cause(cause).hint(SYNTAX_HINT)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(list: &str) -> Result<Vec<Server>, Failure> {
        NodeArguments { nodes: Some(list.to_owned()), nodes_file: None }.read()
    }

    #[test]
    fn a_list_keeps_its_order() {
        let nodes = read("b:1=2,x@a:1").expect("two nodes");
        assert_eq!(nodes, [Server::new("b:1").weighted(2), Server::new("a:1").named("x")]);
    }

    #[test]
    fn errors_name_the_invalid_node() {
        for (list, wrong) in [("", "no nodes"), ("a:1,=2", "`=2`"), ("a:1=x,b:1", "`a:1=x`")] {
            let failure = read(list).expect_err(list);
            assert!(failure.message.contains(wrong), "{list}: {failure:?}");
            assert_eq!(failure.kind, Kind::Usage);
            assert!(failure.cause.is_some() && failure.hint.is_some());
        }
    }
}
