//! Builds a YAML tree by the rules of etcd's parser, where those differ from YAML 1.2.
//!
//! Entries of a mapping apply in order, so a repeated key or a merge key (`<<`) overrides what
//! stands before it. The loader of `yaml_rust2` refuses the first, and does not know the second.

use std::collections::{BTreeMap, BTreeSet};

use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::scanner::TScalarStyle;

/// Maximum nesting as written.
const DEPTH_MAX: usize = 16;
/// Maximum size of the tree in bytes, because aliases can multiply it.
const SIZE_MAX: usize = 4 << 20;

/// A parsed file.
#[derive(Debug)]
pub(super) struct File {
    pub(super) documents: Vec<Node>,
    /// The anchors to which an alias refers.
    pub(super) used_anchors: BTreeSet<usize>,
}

/// A value, with aliases and merge keys resolved.
#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) value: Value,
    /// The number of its anchor, or zero.
    pub(super) anchor: usize,
}

#[derive(Clone, Debug)]
pub(super) enum Value {
    /// A scalar without quotes, which may be a number, a boolean or null.
    Plain(String),
    Text(String),
    List(Vec<Node>),
    Mapping(BTreeMap<String, Node>),
}

/// Parses all documents. An error gives the line, but no text of the file.
pub(super) fn parse(text: &str) -> Result<File, String> {
    let mut builder = Builder {
        parser: Parser::new_from_str(text),
        anchors: BTreeMap::new(),
        file: File { documents: Vec::new(), used_anchors: BTreeSet::new() },
        size: 0,
        line: 1,
    };
    loop {
        match builder.next_event()? {
            Event::StreamEnd => return Ok(builder.file),
            Event::StreamStart | Event::DocumentStart | Event::DocumentEnd => {}
            event => {
                let document = builder.node(event, 0)?;
                builder.file.documents.push(document);
            }
        }
    }
}

struct Builder<'a> {
    parser: Parser<std::str::Chars<'a>>,
    /// Each anchored node with its size.
    anchors: BTreeMap<usize, (Node, usize)>,
    file: File,
    size: usize,
    line: usize,
}

impl Builder<'_> {
    fn next_event(&mut self) -> Result<Event, String> {
        let (event, marker) = self.parser.next_token().map_err(|error| error.to_string())?;
        self.line = marker.line();
        Ok(event)
    }

    /// Builds the node that begins with `event`.
    fn node(&mut self, event: Event, depth: usize) -> Result<Node, String> {
        if depth > DEPTH_MAX || self.size > SIZE_MAX {
            return Err(self.error("the file is too large or too deeply nested"));
        }
        let size_before = self.size;
        self.size += size_of::<Node>();
        let (value, anchor) = match event {
            Event::Alias(anchor) => {
                let found = self.anchors.get(&anchor).cloned();
                let (node, size) = found.ok_or_else(|| self.error("an anchor contains itself"))?;
                self.size += size;
                self.file.used_anchors.insert(anchor);
                return Ok(node);
            }
            Event::Scalar(text, style, anchor, tag) => {
                self.size += text.len();
                let value = match tag.as_ref().map(|tag| &*tag.suffix) {
                    None if style == TScalarStyle::Plain => Value::Plain(text),
                    Some("bool" | "int" | "float" | "null" | "merge") => Value::Plain(text),
                    Some("binary") => return Err(self.error("write the value without !!binary")),
                    _ => Value::Text(text),
                };
                (value, anchor)
            }
            Event::SequenceStart(anchor, _) => (self.list(depth + 1)?, anchor),
            Event::MappingStart(anchor, _) => (self.mapping(depth + 1)?, anchor),
            _ => return Err(self.error("a value is missing")),
        };
        let node = Node { value, anchor };
        if anchor != 0 {
            self.anchors.insert(anchor, (node.clone(), self.size - size_before));
        }
        Ok(node)
    }

    fn list(&mut self, depth: usize) -> Result<Value, String> {
        let mut items = Vec::new();
        loop {
            match self.next_event()? {
                Event::SequenceEnd => return Ok(Value::List(items)),
                event => items.push(self.node(event, depth)?),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<Value, String> {
        let mut entries = BTreeMap::new();
        loop {
            let key = match self.next_event()? {
                Event::MappingEnd => return Ok(Value::Mapping(entries)),
                event => self.node(event, depth)?,
            };
            let event = self.next_event()?;
            let node = self.node(event, depth)?;
            match key.value {
                Value::Plain(key) if key == "<<" => self.merge(node, &mut entries)?,
                Value::Plain(key) | Value::Text(key) => drop(entries.insert(key, node)),
                _ => return Err(self.error("a key must be a word")),
            }
        }
    }

    fn merge(&self, source: Node, entries: &mut BTreeMap<String, Node>) -> Result<(), String> {
        let sources = if let Value::List(list) = source.value { list } else { vec![source] };
        // The first mapping of a list wins.
        for source in sources.into_iter().rev() {
            let Value::Mapping(merged) = source.value else {
                return Err(self.error("`<<` needs a mapping or a list of mappings"));
            };
            entries.extend(merged);
        }
        Ok(())
    }

    fn error(&self, reason: &str) -> String {
        format!("line {}: {reason}", self.line)
    }
}
