//! `althing ring owner`: prints the owner of each key on standard input.

use std::io::{self, BufRead, BufReader, BufWriter, ErrorKind, Read as _, Write};

use althing_ring::formats::{Continuum, Format as ServerFormat};
use althing_ring::{Node, Placement as _, RapidHash, Ring, Settings};
use clap::{Args, ValueEnum};
use serde_json::json;

use super::nodes::NodeArguments;
use crate::failure::{Failure, Kind};
use crate::input;
use crate::outcome::Outcome;
use crate::output::{Format, escaped_json, json_bytes, printable, warn};

/// Maximum key length in bytes. A longer line suggests a file without line ends.
const KEY_BYTES_MAX: usize = 1 << 20;

/// Arguments of `althing ring owner`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Reads one key per line and prints `KEY OWNER`, or one object per key with `-o json`. The owner is
the node's name if it has one, otherwise its address. List nodes in the order of your configuration:
the order breaks ties between equal points.

Examples:
  echo user:42 | althing ring owner --nodes 10.0.0.1:11211,10.0.0.2:11211=3
  althing ring owner --format nginx --nodes unix:/run/a.sock,[::1]:8080=5 < keys
  althing ring owner --format twemproxy-md5 --nodes a@10.0.0.1:11211,b@10.0.0.2:11211 < keys")]
pub(crate) struct OwnerArguments {
    /// Ring format: Althing's, or one compatible with another program
    #[arg(long, value_parser = input::enum_parser::<RingFormat>(), default_value = "althing")]
    format: RingFormat,
    #[command(flatten)]
    nodes: NodeArguments,
    /// Points per unit of weight, for --format althing [default: 160]
    #[arg(long, value_name = "COUNT")]
    #[arg(value_parser = input::NormalizingParser(clap::value_parser!(u32).range(1..=100_000)))]
    points: Option<u32>,
}

/// The values of `--format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum RingFormat {
    /// Althing's native ring
    Althing,
    /// nginx: `hash KEY consistent`
    Nginx,
    /// libmemcached: ketama without weights
    Libmemcached,
    /// libmemcached: ketama with weights
    LibmemcachedWeighted,
    /// twemproxy: ketama, keys hashed with MD5
    TwemproxyMd5,
    /// twemproxy: ketama, keys hashed with FNV-1a (twemproxy's default)
    #[value(name = "twemproxy-fnv1a_64")]
    TwemproxyFnv1a64,
}

impl RingFormat {
    /// Returns the matching third-party format, or `None` for Althing's native ring.
    fn third_party(self) -> Option<ServerFormat> {
        match self {
            Self::Althing => None,
            Self::Nginx => Some(ServerFormat::Nginx),
            Self::Libmemcached => Some(ServerFormat::Libmemcached),
            Self::LibmemcachedWeighted => Some(ServerFormat::LibmemcachedWeighted),
            Self::TwemproxyMd5 => Some(ServerFormat::TwemproxyMd5),
            Self::TwemproxyFnv1a64 => Some(ServerFormat::TwemproxyFnv1a64),
        }
    }
}

/// A ring in either the native or a third-party format.
enum AnyRing {
    Ring(Box<Ring<String>>),
    Continuum(Continuum),
}

impl AnyRing {
    fn new(arguments: &OwnerArguments) -> Result<Self, Failure> {
        let servers = arguments.nodes.read()?;
        let invalid_ring = |cause: &dyn std::fmt::Display| {
            Failure::usage("cannot build a ring from these nodes").cause(cause)
        };
        match arguments.format.third_party() {
            Some(_) if arguments.points.is_some() => {
                Err(Failure::usage("this format has a fixed number of points")
                    .hint("omit --points"))
            }
            Some(format) => {
                let continuum =
                    Continuum::new(format, servers).map_err(|error| invalid_ring(&error))?;
                Ok(Self::Continuum(continuum))
            }
            None => {
                let nodes = servers
                    .iter()
                    .map(|server| Node::new(server.label().to_owned()).weight(server.weight()));
                let settings = arguments.points.map_or_else(Settings::default, |points| {
                    Settings::default().points_per_weight(points)
                });
                let ring = Ring::with_hasher(settings, RapidHash, nodes)
                    .map_err(|error| invalid_ring(&error))?;
                if ring.live_nodes() == 0 {
                    return Err(invalid_ring(&"no node has a weight above 0"));
                }
                Ok(Self::Ring(Box::new(ring)))
            }
        }
    }

    fn owner(&self, key: &[u8]) -> Option<&str> {
        match self {
            Self::Ring(ring) => ring.owner(key).map(String::as_str),
            Self::Continuum(continuum) => continuum.owner(key).map(|server| server.label()),
        }
    }
}

/// Prints the owner of each key on standard input.
pub(crate) fn run(arguments: &OwnerArguments, format: Format) -> Result<Outcome, Failure> {
    let owners = AnyRing::new(arguments)?;
    let mut keys = KeyReader::new(althing_text::Decoded::new(io::stdin().lock()));
    let mut out = BufWriter::new(io::stdout().lock());
    let written = write_owners(&owners, &mut keys, &mut out, format);
    // Results from before an input error are still valid, so flush them.
    let flushed = out.flush().map_err(LookupError::Output);
    match written.and(flushed) {
        Ok(()) => Ok(Outcome::Done),
        // A closed pipe, as with `head`, is not an error.
        Err(LookupError::Output(error)) if error.kind() == ErrorKind::BrokenPipe => {
            Ok(Outcome::Done)
        }
        Err(LookupError::Output(error)) => {
            Err(Failure::new(Kind::Other, "cannot write to standard output").cause(error))
        }
        Err(LookupError::Input(failure)) => Err(failure),
    }
}

/// An error that ends the lookup before the end of the input.
enum LookupError {
    Input(Failure),
    Output(io::Error),
}

fn write_owners<R: io::Read>(
    owners: &AnyRing,
    keys: &mut KeyReader<R>,
    out: &mut impl Write,
    format: Format,
) -> Result<(), LookupError> {
    loop {
        if keys.may_block() {
            // Flush before blocking, in case the caller waits for each result before sending the
            // next key.
            out.flush().map_err(LookupError::Output)?;
        }
        let Some((line, key)) = keys.next().map_err(LookupError::Input)? else { return Ok(()) };
        let Some(owner) = owners.owner(key) else {
            let message = format!("line {line}: an empty key has no owner");
            let cause = "nginx uses round-robin for requests without a key";
            return Err(LookupError::Input(Failure::new(Kind::Other, message).cause(cause)));
        };
        write_owner(out, key, owner, format).map_err(LookupError::Output)?;
    }
}

fn write_owner(out: &mut impl Write, key: &[u8], owner: &str, format: Format) -> io::Result<()> {
    match format {
        Format::Json => {
            writeln!(out, "{}", escaped_json(json!({ "key": json_bytes(key), "owner": owner })))
        }
        Format::Table => writeln!(out, "{} {owner}", printable(key)),
        Format::Raw => {
            out.write_all(key)?;
            writeln!(out, " {owner}")
        }
    }
}

/// Reads one key per line, reusing one buffer.
struct KeyReader<R> {
    input: BufReader<R>,
    line: Vec<u8>,
    number: u64,
}

impl<R: io::Read> KeyReader<R> {
    fn new(input: R) -> Self {
        Self { input: BufReader::with_capacity(1 << 16, input), line: Vec::new(), number: 0 }
    }

    /// Returns whether the read buffer is empty, so that the next read may block.
    fn may_block(&self) -> bool {
        self.input.buffer().is_empty()
    }

    /// Returns the next line number, counted from 1, and its key. A key ends at LF, CR LF or the
    /// end of the input.
    fn next(&mut self) -> Result<Option<(u64, &[u8])>, Failure> {
        self.line.clear();
        self.number += 1;
        let mut limited = (&mut self.input).take(KEY_BYTES_MAX as u64 + 2);
        let read = limited.read_until(b'\n', &mut self.line);
        let read = read.map_err(|error| {
            Failure::new(Kind::Other, format!("cannot read line {}", self.number)).cause(error)
        })?;
        if read == 0 {
            return Ok(None);
        }
        let is_whole_input = self.number == 1 && !self.line.ends_with(b"\n");
        if is_whole_input && self.line.trim_ascii_end().contains(&b'\r') {
            warn("the input is one key with carriage returns in it; end lines with LF or CR LF");
        }
        let key = self.line.strip_suffix(b"\n").unwrap_or(&self.line);
        let key = key.strip_suffix(b"\r").unwrap_or(key);
        if key.len() > KEY_BYTES_MAX {
            let message = format!("line {} is longer than {KEY_BYTES_MAX} bytes", self.number);
            return Err(Failure::new(Kind::Other, message).hint("write one key per line"));
        }
        Ok(Some((self.number, key)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(input: &[u8]) -> Vec<(u64, Vec<u8>)> {
        let mut keys = KeyReader::new(input);
        let mut found = Vec::new();
        while let Some((number, key)) = keys.next().expect("short lines") {
            found.push((number, key.to_vec()));
        }
        found
    }

    #[test]
    fn a_key_is_a_line_however_it_ends() {
        let expected = [(1, b"a".to_vec()), (2, b"".to_vec()), (3, b"b\rc".to_vec())];
        assert_eq!(keys(b"a\n\nb\rc"), expected);
        assert_eq!(keys(b"a\r\n\r\nb\rc\r\n"), expected);
        assert_eq!(keys(b""), []);
        assert_eq!(keys(b"\xff\n"), [(1, b"\xff".to_vec())]);
    }

    #[test]
    fn a_key_has_a_maximum_length() {
        let mut long = vec![b'x'; KEY_BYTES_MAX];
        assert_eq!(keys(&long)[0].1.len(), KEY_BYTES_MAX);
        long.extend(b"\r\n");
        assert_eq!(keys(&long), [(1, long[..KEY_BYTES_MAX].to_vec())]);
        long.insert(0, b'x');
        let failure = KeyReader::new(&long[..]).next().map(|_| ()).expect_err("one byte too many");
        assert!(failure.message.contains("line 1"), "{failure:?}");
    }

    #[test]
    fn every_format_of_the_crate_has_a_name_here() {
        let mut third_party: Vec<ServerFormat> =
            RingFormat::value_variants().iter().filter_map(|points| points.third_party()).collect();
        third_party.sort();
        assert_eq!(third_party, ServerFormat::ALL);
        for points in RingFormat::value_variants() {
            let name =
                points.to_possible_value().expect("no format is hidden").get_name().to_owned();
            let expected = points.third_party().map_or("althing", ServerFormat::name);
            assert_eq!(name, expected);
        }
    }
}
