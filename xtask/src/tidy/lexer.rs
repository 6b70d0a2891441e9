//! A minimal Rust lexer that separates code from comments and literals.

/// Returns `source` with comments replaced by spaces and literals by dots. Line breaks stay, so
/// line numbers are unchanged.
///
/// Literals become dots because their lines count as code.
pub(crate) fn blank_comments_and_literals(source: &str) -> String {
    let mut lexer = Lexer { rest: source, out: String::with_capacity(source.len()) };
    while !lexer.rest.is_empty() {
        lexer.step();
    }
    lexer.out
}

struct Lexer<'a> {
    rest: &'a str,
    out: String,
}

impl Lexer<'_> {
    fn step(&mut self) {
        let is_after_word = self.out.ends_with(|c: char| c.is_alphanumeric() || c == '_');
        if self.rest.starts_with("//") {
            let length = self.rest.find('\n').unwrap_or(self.rest.len());
            self.blank_out(length, ' ');
        } else if self.rest.starts_with("/*") {
            let length = block_comment_length(self.rest);
            self.blank_out(length, ' ');
        } else if let Some((open, hashes)) =
            raw_string_opening(self.rest).filter(|_| !is_after_word)
        {
            let close = format!("\"{}", "#".repeat(hashes));
            let inside = self.rest[open..].find(&close).unwrap_or(self.rest.len() - open);
            self.blank_out((open + inside + close.len()).min(self.rest.len()), '.');
        } else if self.rest.starts_with('"') {
            let length = string_literal_length(self.rest);
            self.blank_out(length, '.');
        } else if let Some(length) = char_literal_length(self.rest) {
            self.blank_out(length, '.');
        } else {
            let first = self.rest.chars().next().expect("the rest is not empty");
            self.out.push(first);
            self.rest = &self.rest[first.len_utf8()..];
        }
    }

    fn blank_out(&mut self, length: usize, filler: char) {
        let (gone, rest) = self.rest.split_at(length);
        self.out.extend(gone.chars().map(|c| if c == '\n' { '\n' } else { filler }));
        self.rest = rest;
    }
}

fn block_comment_length(text: &str) -> usize {
    let mut depth = 0_usize;
    let mut at = 0;
    while at < text.len() {
        if text[at..].starts_with("/*") {
            depth += 1;
            at += 2;
        } else if text[at..].starts_with("*/") {
            depth -= 1;
            at += 2;
            if depth == 0 {
                return at;
            }
        } else {
            at += text[at..].chars().next().map_or(1, char::len_utf8);
        }
    }
    text.len()
}

/// Returns the length of the opening `r##"` and its number of hashes, if `text` starts with a raw
/// string.
fn raw_string_opening(text: &str) -> Option<(usize, usize)> {
    let prefix = ["br", "cr", "r"].into_iter().find(|prefix| text.starts_with(prefix))?;
    let after = &text[prefix.len()..];
    let hashes = after.len() - after.trim_start_matches('#').len();
    after[hashes..].starts_with('"').then_some((prefix.len() + hashes + 1, hashes))
}

fn string_literal_length(text: &str) -> usize {
    let mut is_escaped = false;
    for (at, c) in text.char_indices().skip(1) {
        match c {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '"' => return at + 1,
            _ => {}
        }
    }
    text.len()
}

/// Returns the length of the character literal at the start of `text`, or `None` for a lifetime.
fn char_literal_length(text: &str) -> Option<usize> {
    let inside = text.strip_prefix('\'')?;
    if let Some(escape) = inside.strip_prefix('\\') {
        let first = escape.chars().next()?.len_utf8();
        return escape[first..].find('\'').map(|length| 2 + first + length + 1);
    }
    let first = inside.chars().next()?.len_utf8();
    inside[first..].starts_with('\'').then_some(first + 2)
}

/// Removes inline `#[cfg(test)]` modules from the output of [`blank_comments_and_literals`]. Line
/// breaks stay.
pub(crate) fn strip_test_modules(blanked: &str) -> String {
    const CFG_TEST_ATTRIBUTE: &str = "#[cfg(test)]";
    let mut out = String::with_capacity(blanked.len());
    let mut rest = blanked;
    while let Some(mark) = rest.find(CFG_TEST_ATTRIBUTE) {
        let after = &rest[mark + CFG_TEST_ATTRIBUTE.len()..];
        let is_module = after.trim_start().starts_with("mod ");
        let body = after.find(['{', ';']).filter(|at| is_module && after[*at..].starts_with('{'));
        let Some(open) = body else {
            out.push_str(&rest[..mark + CFG_TEST_ATTRIBUTE.len()]);
            rest = after;
            continue;
        };
        let end = open + braced_block_len(&after[open..]);
        out.push_str(&rest[..mark]);
        out.extend(after[..end].chars().filter(|c| *c == '\n'));
        rest = &after[end..];
    }
    out.push_str(rest);
    out
}

/// Returns the offset just after the brace that closes the one at the start of `text`.
fn braced_block_len(text: &str) -> usize {
    let mut depth = 0_usize;
    for (at, c) in text.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 1 => return at + 1,
            '}' => depth -= 1,
            _ => {}
        }
    }
    text.len()
}

/// A function with a body.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Function {
    pub(crate) name: String,
    /// The 1-based line number of the `fn` keyword.
    pub(crate) line: usize,
    /// Number of lines from `fn` to the closing brace, inclusive.
    pub(crate) lines: usize,
}

/// Returns the functions in the output of [`blank_comments_and_literals`], in source order.
pub(crate) fn functions(blanked: &str) -> Vec<Function> {
    let mut functions = Vec::new();
    for (at, _) in blanked.match_indices("fn ") {
        let before = blanked[..at].chars().next_back();
        if before.is_some_and(|c| c.is_alphanumeric() || c == '_') {
            continue;
        }
        let after = &blanked[at + 3..];
        let name: String = after.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
        let Some(open) = body_offset(after).filter(|_| !name.is_empty()) else { continue };
        let end = open + braced_block_len(&after[open..]);
        let count = |text: &str| text.matches('\n').count();
        functions.push(Function {
            name,
            line: count(&blanked[..at]) + 1,
            lines: count(&after[..end]) + 1,
        });
    }
    functions
}

/// Returns the offset of the body's opening brace, or `None` for a declaration without a body.
fn body_offset(after: &str) -> Option<usize> {
    let mut depth = 0_i32;
    for (at, c) in after.char_indices() {
        match c {
            '(' | '[' => depth += 1,
            ')' | ']' => depth -= 1,
            '{' if depth == 0 => return Some(at),
            ';' if depth == 0 => return None,
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_literals_are_blanked_and_lines_kept() {
        for (source, expected) in [
            ("a // b\nc", "a     \nc"),
            ("a /* x /* y */ z */ b", "a                   b"),
            ("f(\"a // b\")", "f(........)"),
            (r#"f("a\"b") + 1"#, "f(......) + 1"),
            ("f(r#\"a\" b\"#) c", "f(.........) c"),
            ("x: &'a str = 'b'; y = '\\''; z = '{'", "x: &'a str = ...; y = ....; z = ..."),
            ("\"a\nb\"", "..\n.."),
            ("number\"x\"", "number..."),
        ] {
            assert_eq!(blank_comments_and_literals(source), expected, "{source}");
        }
    }

    #[test]
    fn only_inline_test_modules_are_cut() {
        let inline = "fn a() {}\n#[cfg(test)]\nmod tests {\n    fn b() { {} }\n}\nfn c() {}\n";
        assert_eq!(strip_test_modules(inline), "fn a() {}\n\n\n\n\nfn c() {}\n");
        let beside = "#[cfg(test)]\nmod tests;\nfn c() {}\n";
        assert_eq!(strip_test_modules(beside), beside);
        let import = "#[cfg(test)]\nextern crate std;\nfn c() {}\n";
        assert_eq!(strip_test_modules(import), import);
    }

    #[test]
    fn functions_are_measured_from_fn_to_brace() {
        let source = [
            "fn a() {}",
            "trait T {",
            "    fn b(&self) -> [u8; 2];",
            "    fn c(f: fn(u8)) -> [u8; 2]",
            "    {",
            "    }",
            "}",
        ];
        let found: Vec<_> =
            functions(&source.join("\n")).into_iter().map(|f| (f.name, f.line, f.lines)).collect();
        assert_eq!(found, [("a".to_owned(), 1, 1), ("c".to_owned(), 4, 3)]);
    }
}
