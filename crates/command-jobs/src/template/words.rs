//! Reads the words of a shell script: their quotes, and the expansions inside them.

use std::collections::BTreeMap;
use std::ops::Range;

use super::place::{AllowedValues, InsertionPoint, PLACEHOLDER, Quoting, Refusal, Role};
use super::script::ListEnd;

/// Maximum depth of nested expansions. It bounds the stack, and the second tries at `((`.
const DEPTH_MAX: usize = 16;

/// A position in a script, and what is known of its places so far.
pub(super) struct Reader<'a> {
    /// The script up to the end of the part that is being read.
    pub(super) text: &'a [u8],
    pub(super) at: usize,
    pub(super) places: BTreeMap<usize, InsertionPoint>,
    /// Whether the shell may lack the syntax of bash.
    pub(super) is_minimal: bool,
    /// Whether something is not closed, or is read differently by different shells.
    pub(super) is_unclear: bool,
    pub(super) reads_arguments: bool,
    /// The commands that quote their arguments for a shell.
    pub(super) escaped: Vec<Range<usize>>,
    /// The names of the associative arrays, whose subscripts are data.
    pub(super) maps: Vec<Vec<u8>>,
    depth: usize,
}

/// One word of a script.
pub(super) struct Word {
    pub(super) range: Range<usize>,
    /// The word without its quotes. An expansion in brackets is shortened.
    pub(super) text: Vec<u8>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(text: &'a [u8], is_minimal: bool) -> Self {
        let accepts = AllowedValues::Nothing(Refusal::Unclear);
        let unread = InsertionPoint { quoting: Quoting::None, accepts, role: None };
        let holes = (0..text.len()).filter(|at| text[*at] == PLACEHOLDER);
        let places = holes.map(|at| (at, unread.clone())).collect();
        Self {
            text,
            at: 0,
            places,
            is_minimal,
            is_unclear: false,
            reads_arguments: false,
            escaped: Vec::new(),
            maps: Vec::new(),
            depth: 0,
        }
    }

    /// Reads up to a blank or an operator. The word is empty if one of them comes first.
    pub(super) fn read_word(&mut self) -> Word {
        let start = self.at;
        let mut text = Vec::new();
        loop {
            match self.rest() {
                // A process substitution, or a pattern of bash's `extglob`.
                [b'<' | b'>' | b'!' | b'@' | b'*' | b'+' | b'?', b'(', ..] => {
                    self.read_nested(2, &mut text, |reader| {
                        reader.read_commands(ListEnd::Parenthesis)
                    });
                }
                [b'=', b'(', ..] => {
                    self.read_nested(2, &mut Vec::new(), Self::read_array);
                    text.extend(b"=()");
                }
                []
                | [b' ' | b'\t' | b'\n' | b';' | b'&' | b'|' | b'(' | b')' | b'<' | b'>', ..] => {
                    return Word { range: start..self.at, text };
                }
                _ => self.read_unquoted(&mut text),
            }
        }
    }

    /// Skips blanks, continued lines and a comment.
    pub(super) fn skip_blanks(&mut self) {
        while self.eat(b" ") || self.eat(b"\t") || self.eat(b"\\\n") {}
        if self.rest().starts_with(b"#") {
            let start = self.at;
            while !matches!(self.rest(), [] | [b'\n', ..]) {
                self.read_literal_byte(Quoting::None, &mut Vec::new());
            }
            self.assign_role(&(start..self.at), &Role::Comment);
        }
    }

    /// Reads text in which only expansions count, up to and with `end`.
    pub(super) fn read_expanding_text(&mut self, end: Option<u8>, text: &mut Vec<u8>) {
        while self.rest().first().is_some_and(|next| Some(*next) != end) {
            self.read_byte_or_expansion(Quoting::Double, text);
        }
        self.is_unclear |= end.is_some_and(|end| !self.eat(&[end]));
    }

    /// Reads up to and with the bracket that closes one that is open.
    pub(super) fn read_arithmetic(&mut self, open: u8, close: u8) {
        let start = self.at;
        self.read_bracketed(open, close);

        let unclaimed =
            self.places.range_mut(start..self.at).filter(|(_, place)| place.role.is_none());
        for (at, place) in unclaimed {
            let has_base = matches!(self.text[..*at], [.., b'#'] | [.., b'0', b'x']);
            let accepts = if has_base { AllowedValues::Plain } else { AllowedValues::Number };
            place.accepts = place.accepts.max(accepts);
        }
    }

    /// Restricts the subscript of an assignment such as `a[{}]=x`, which bash evaluates.
    pub(super) fn restrict_subscript(&mut self, word: &Word) {
        let source = &self.text[word.range.clone()];
        let first = source.iter().find(|byte| matches!(byte, b'[' | b'='));
        let end = source.windows(2).position(|pair| matches!(pair, b"]=" | b"]+"));
        if let (Some(b'['), Some(end), false) = (first, end, self.is_associative_array(source)) {
            self.restrict_values(word.range.start..word.range.start + end, AllowedValues::Plain);
        }
    }

    /// Lets `read` see only `range`, and then continues at the current position.
    pub(super) fn read_within(&mut self, range: Range<usize>, read: impl FnOnce(&mut Self)) {
        let before = (self.text, self.at);
        (self.text, self.at) = (&self.text[..range.end], range.start);
        read(self);
        (self.text, self.at) = before;
    }

    /// Restricts the places in `range` to the values that `accepts` allows.
    pub(super) fn restrict_values(&mut self, range: Range<usize>, accepts: AllowedValues) {
        self.places
            .range_mut(range)
            .for_each(|(_, place)| place.accepts = place.accepts.max(accepts));
    }

    /// Like [`Self::restrict_values`], but not for the places that a command in `range` quotes.
    pub(super) fn restrict_unescaped(&mut self, range: Range<usize>, accepts: AllowedValues) {
        let is_escaped = |at| {
            self.escaped.iter().any(|quoted| quoted.start > range.start && quoted.contains(at))
        };
        let parsed = self.places.range_mut(range.clone()).filter(|(at, _)| !is_escaped(*at));
        parsed.for_each(|(_, place)| place.accepts = place.accepts.max(accepts));
    }

    /// Like [`Self::restrict_values`], but not for the places of nested commands.
    pub(super) fn restrict_unclaimed(&mut self, range: Range<usize>, accepts: AllowedValues) {
        let unclaimed = self.places.range_mut(range).filter(|(_, place)| place.role.is_none());
        unclaimed.for_each(|(_, place)| place.accepts = place.accepts.max(accepts));
    }

    pub(super) fn refuse(&mut self, range: Range<usize>, refusal: Refusal) {
        self.places
            .range_mut(range)
            .for_each(|(_, place)| place.accepts = AllowedValues::Nothing(refusal));
    }

    /// Gives a role to the places in `range` that no nested command has claimed.
    pub(super) fn assign_role(&mut self, range: &Range<usize>, role: &Role) {
        for (_, place) in self.places.range_mut(range.clone()) {
            place.role.get_or_insert_with(|| role.clone());
        }
    }

    pub(super) fn rest(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    pub(super) fn skip(&mut self, count: usize) {
        self.at = self.text.len().min(self.at + count);
    }

    pub(super) fn eat(&mut self, expected: &[u8]) -> bool {
        let is_next = self.rest().starts_with(expected);
        self.skip(if is_next { expected.len() } else { 0 });
        is_next
    }

    /// Reads one byte, one quoted string or one expansion.
    fn read_unquoted(&mut self, text: &mut Vec<u8>) {
        if self.eat(b"'") {
            self.read_single_quoted(Quoting::Single, text);
        } else if self.eat(b"$'") {
            self.read_single_quoted(Quoting::DollarSingle, text);
        } else if self.eat(b"\"") {
            self.read_expanding_text(Some(b'"'), text);
        } else {
            self.read_byte_or_expansion(Quoting::None, text);
        }
    }

    fn read_single_quoted(&mut self, quoting: Quoting, text: &mut Vec<u8>) {
        let start = self.at;
        loop {
            match self.rest() {
                [] | [b'\'', ..] => break,
                [b'\\', next, ..] if quoting == Quoting::DollarSingle => {
                    // Without `$'`, an escaped quote ends the string.
                    self.is_unclear |= self.is_minimal && *next == b'\'';
                    self.read_escape(text);
                }
                _ => self.read_literal_byte(quoting, text),
            }
        }

        if self.is_minimal && quoting == Quoting::DollarSingle {
            self.refuse(start..self.at, Refusal::BashSyntax);
        }
        self.is_unclear |= !self.eat(b"'");
    }

    /// Reads one byte, one escape or one expansion.
    fn read_byte_or_expansion(&mut self, quoting: Quoting, text: &mut Vec<u8>) {
        match self.rest() {
            [b'\\', ..] => self.read_escape(text),
            [b'$', PLACEHOLDER, ..] => {
                self.refuse(self.at..self.at + 2, Refusal::AfterDollar);
                self.skip(2);
            }
            [b'$', b'(', b'(', ..] => self.read_nested(3, text, |reader| {
                reader.read_arithmetic(b'(', b')');
                reader.is_unclear |= !reader.eat(b")");
            }),
            [b'$', b'(', ..] => {
                self.read_nested(2, text, |reader| reader.read_commands(ListEnd::Parenthesis))
            }
            [b'$', b'[', ..] => {
                self.read_nested(2, text, |reader| reader.read_arithmetic(b'[', b']'))
            }
            [b'$', b'{', ..] => self.read_nested(2, text, |reader| reader.read_parameter(quoting)),
            [b'$', special @ (b'$' | b'1' | b'@' | b'*'), ..] => {
                self.reads_arguments |= *special != b'$';
                self.read_nested(2, text, |_| {});
            }
            [b'$', rest @ ..]
                if rest[variable_name(rest).len().max(1) - 1..]
                    .starts_with(&[b'_', PLACEHOLDER]) =>
            {
                let end = self.at + variable_name(rest).len() + 2;
                self.refuse(self.at..end, Refusal::InName);
                self.skip(end - self.at);
            }
            [b'`', ..] => self.read_nested(1, text, Self::read_backticks),
            _ => self.read_literal_byte(quoting, text),
        }
    }

    fn read_literal_byte(&mut self, quoting: Quoting, text: &mut Vec<u8>) {
        if let Some(place) = self.places.get_mut(&self.at) {
            *place = InsertionPoint { quoting, accepts: AllowedValues::Anything, role: None };
        }
        text.extend(self.rest().first());
        self.skip(1);
    }

    fn read_escape(&mut self, text: &mut Vec<u8>) {
        self.refuse(self.at..self.at + 2, Refusal::AfterBackslash);
        text.extend(self.rest().get(1).filter(|next| **next != b'\n'));
        self.skip(2);
    }

    /// Skips the `opening` bytes of an expansion, and lets `read` read the rest of it.
    fn read_nested(&mut self, opening: usize, text: &mut Vec<u8>, read: impl FnOnce(&mut Self)) {
        text.push(b'$');
        self.skip(opening);
        self.is_unclear |= self.depth == DEPTH_MAX;
        if self.depth < DEPTH_MAX {
            self.depth += 1;
            read(self);
            self.depth -= 1;
        }
    }

    fn is_associative_array(&self, start: &[u8]) -> bool {
        self.maps.iter().any(|name| name == variable_name(start))
    }

    fn read_bracketed(&mut self, open: u8, close: u8) {
        let mut depth = 1;
        while let Some(next) = self.rest().first().filter(|_| depth > 0) {
            depth = depth + usize::from(*next == open) - usize::from(*next == close);
            self.read_byte_or_expansion(Quoting::Double, &mut Vec::new());
        }
        self.is_unclear |= depth > 0;
    }

    fn read_array(&mut self) {
        loop {
            self.skip_blanks();
            if self.rest().is_empty() || self.eat(b")") {
                return;
            }
            let word = self.read_word();
            self.skip(usize::from(word.range.is_empty()));
            self.restrict_subscript(&word);
            self.assign_role(&word.range, &Role::Argument(word.range.clone()));
        }
    }

    /// Reads the inside of `${ }`, around which `outer` is open.
    fn read_parameter(&mut self, outer: Quoting) {
        self.reads_arguments |= matches!(self.rest(), [b'1' | b'@' | b'*', ..]);
        let subscript = if self.is_associative_array(self.rest()) {
            AllowedValues::Anything
        } else {
            AllowedValues::Plain
        };
        let is_name = |byte: &&u8| byte.is_ascii_alphanumeric() || b"_#!@*".contains(byte);
        self.skip(self.rest().iter().take_while(is_name).count());

        let start = self.at;
        if self.eat(b"[") {
            self.read_bracketed(b'[', b']');
            self.restrict_unclaimed(start..self.at, subscript);
        }

        if matches!(self.rest(), [b':', next, ..] if !b"-=?+".contains(next)) {
            return self.read_arithmetic(b'{', b'}');
        }
        if self.rest().starts_with(&[PLACEHOLDER]) && self.text[self.at - 1] != b'#' {
            self.refuse(self.at..self.at + 1, Refusal::AfterDollar);
            self.skip(1);
        }

        loop {
            match self.rest() {
                [] | [b'}', ..] => break,
                // Between double quotes, it depends on the operator whether this is a quote.
                [b'\'', quoted @ ..] | [b'$', b'\'', quoted @ ..] if outer == Quoting::Double => {
                    let mut inside = quoted.iter().take_while(|byte| **byte != b'\'');
                    self.is_unclear |=
                        inside.any(|byte| matches!(*byte, PLACEHOLDER | b'}' | b'"' | b'`'));
                    self.read_unquoted(&mut Vec::new());
                }
                [b'$', b'{', ..] => self.read_byte_or_expansion(outer, &mut Vec::new()),
                _ => self.read_unquoted(&mut Vec::new()),
            }
        }

        self.is_unclear |= !self.eat(b"}");
    }

    /// The shell removes some escapes between backticks before it reads the commands there.
    fn read_backticks(&mut self) {
        let start = self.at;
        let mut first_escape = None;
        while !matches!(self.rest(), [] | [b'`', ..]) {
            if let [b'\\', b'\\' | b'$' | b'`' | b'"', ..] = self.rest() {
                first_escape.get_or_insert(self.at);
                self.skip(1);
            }
            self.skip(1);
        }

        let end = self.at;
        let was_unclear = self.is_unclear;
        self.read_within(start..end, |reader| reader.read_commands(ListEnd::Text));
        if let Some(escape) = first_escape {
            self.refuse(escape..end, Refusal::EscapeInBackticks);
            self.is_unclear = was_unclear;
        }

        self.is_unclear |= !self.eat(b"`");
    }
}

/// Returns the name of a variable with which `text` starts, which can be empty.
pub(super) fn variable_name(text: &[u8]) -> &[u8] {
    &text[..text.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_').count()]
}
