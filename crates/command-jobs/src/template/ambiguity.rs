//! Finds the words of a command that GNU parallel would give to a shell as code.
//!
//! GNU parallel joins the words and lets a shell split them again. Althing passes each word as it
//! is. `grep '>' {}` needs one reading and `zcat {} '>' {.}` the other, so such words get a
//! warning. A word passes in silence only if nobody would write it for the shell.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use super::piece::parse_word;
use super::place::{PLACEHOLDER, quote_text};
use super::shells::{self, is_among, program_name};
use super::words::variable_name;
use super::{Syntax, has_space, with_holes};

/// Programs whose arguments are often patterns or code of their own.
const PROGRAMS_THAT_TAKE_CODE: &str = "\
    awk gawk mawk sed perl jq yq grep egrep fgrep zgrep rg find tr expr rename sqlite3 unzip \
    xmllint";

/// Programs that would take an operator of the shell, and the words after it, for names of files.
const PROGRAMS_THAT_TAKE_FILES: &str = "\
    bzip2 cat chmod chown cp gunzip gzip head ln md5sum mkdir mv rm rmdir sha1sum sha256sum shred \
    tail tee touch wc xz zcat zstd";

/// Options whose value is a pattern for names of files.
const FILE_PATTERN_OPTIONS: &str = "-name -iname -path -ipath -wholename --include --exclude";

/// A word that GNU parallel's shell would read differently than Althing. It holds the word's index.
pub enum Doubt {
    /// It can only be meant for that shell, as in `rm {} '&&' touch done`.
    Operator(usize),
    /// It could be meant for that shell.
    Code(usize),
    /// That shell would split, drop or change it, which its author hardly wants.
    Loose(usize),
}

/// Returns the most serious finding. `is_command` tells whether a shell could run a name.
pub fn find_doubt(
    command: &[Vec<u8>],
    syntax: &Syntax,
    is_command: impl Fn(&[u8]) -> bool,
) -> Option<Doubt> {
    let texts: Vec<_> = command.iter().map(|word| with_holes(&parse_word(word, syntax))).collect();
    let words: Vec<&[u8]> = texts.iter().map(Vec::as_slice).collect();

    let operator = words.iter().position(|word| is_among(word, "| || & && ; < > >> 2> 2>&1 &>"));
    if let Some(index) =
        operator.filter(|_| is_among(program_name(words[0]), PROGRAMS_THAT_TAKE_FILES))
    {
        return Some(Doubt::Operator(index));
    }

    let usages = shells::usages(&words);
    let code = (1..words.len()).find(|at| {
        let before = &words[..*at];
        let word = words[*at];
        let next = words.get(at + 1);
        let is_code_of_a_shell = usages[*at].is_code() && has_space(word);
        match word {
            b";" if before.iter().any(|earlier| is_among(earlier, "-exec -execdir -ok -okdir")) => {
                false
            }
            b"|" | b";" | b"&" => next.is_some_and(|next| {
                let name = next.split(|byte| *byte == b' ').next().unwrap_or_default();
                // The next program may exist only on the workers.
                let is_name = name.first().is_some_and(u8::is_ascii_alphabetic);
                // As in `cut -d '|' file` and `grep '|' file`.
                let may_be_delimiter = before.len() == 1 || is_value_of_option(before);
                is_command(name) || is_name && !may_be_delimiter
            }),
            _ if is_code_of_a_shell => false,
            _ if has_shell_escape(before, word) || reads_exported_variable(word) => true,
            _ => {
                starts_as_code(word)
                    || !is_parsed_by_program(before, word) && has_code(before, word)
            }
        }
    });

    let is_loose =
        |at: &usize| !usages[*at].is_code() && is_changed_by_shell(&words[..*at], words[*at]);
    code.map(Doubt::Code).or_else(|| (1..words.len()).find(is_loose).map(Doubt::Loose))
}

/// Returns a script that passes the words as they are.
pub fn to_script(command: &[Vec<u8>], syntax: &Syntax) -> Vec<u8> {
    let quote = |word: &Vec<u8>| {
        let text = with_holes(&parse_word(word, syntax));
        let rest: Vec<u8> = text.iter().copied().filter(|byte| *byte != PLACEHOLDER).collect();
        if !text.is_empty() && (rest.is_empty() || quote_text(&rest) == rest) {
            return word.clone();
        }
        quote_text(word)
    };
    command.iter().map(quote).collect::<Vec<_>>().join(&b' ')
}

/// Returns whether GNU parallel's shell would split, drop or change a word that is not code.
fn is_changed_by_shell(before: &[&[u8]], word: &[u8]) -> bool {
    let takes_text = |earlier: &&[u8]| {
        is_among(program_name(earlier), PROGRAMS_THAT_TAKE_CODE) || *earlier == b"printf"
    };
    let is_text = before.iter().any(takes_text) || is_among(before[before.len() - 1], "-c -e");

    let start = word.split(|byte| *byte == PLACEHOLDER).next().unwrap_or_default();
    let is_file = Path::new(OsStr::from_bytes(start))
        .ancestors()
        .any(|path| has_space(path.as_os_str().as_bytes()) && path.exists());
    let is_split = match program_name(before[0]) {
        // It joins its arguments again, with one space.
        b"echo" => word.windows(2).any(|pair| pair == b"  ") || word.contains(&b'\t'),
        _ => has_space(word) && !is_file,
    };

    word.is_empty() || !is_text && (is_split || word.starts_with(b"#") || word.contains(&b'\\'))
}

/// Finds an operator at the start, and a second level of quotes.
fn starts_as_code(word: &[u8]) -> bool {
    let is_markup = word.len() > 2 && word.starts_with(b"<") && word.ends_with(b">");
    match word.trim_ascii_start() {
        [b'|' | b'&' | b';' | b'<' | b'>', ..] | [b'0'..=b'2', b'<' | b'>', ..] => !is_markup,
        [quote @ (b'"' | b'\''), inside @ .., last] => quote == last && !inside.contains(quote),
        [b'\\', b';' | b'(' | b')' | b'|' | b'>' | b'<'] | [b'`', ..] | [b'$', b'(', ..] => true,
        _ => false,
    }
}

/// Finds the backslashes that protect something from GNU parallel's shell.
fn has_shell_escape(before: &[&[u8]], word: &[u8]) -> bool {
    let is_file_pattern =
        before.last().is_some_and(|option| is_among(option, FILE_PATTERN_OPTIONS));
    let escaped: &[u8] = if is_file_pattern { b"\\ *?" } else { b"\\ " };
    word.windows(2).any(|pair| pair[0] == b'\\' && escaped.contains(&pair[1]))
}

/// Even in the code of `sed` or `awk`, such a name is likely meant for the shell.
fn reads_exported_variable(word: &[u8]) -> bool {
    word.split(|byte| *byte == b'$').skip(1).any(|rest| {
        let name = variable_name(rest.strip_prefix(b"{").unwrap_or(rest));
        name.first().is_some_and(u8::is_ascii_alphabetic)
            && std::env::var_os(OsStr::from_bytes(name)).is_some()
    })
}

/// Returns whether the program reads the word with rules of its own.
fn is_parsed_by_program(before: &[&[u8]], word: &[u8]) -> bool {
    let is_interpreted =
        before.iter().any(|earlier| is_among(program_name(earlier), PROGRAMS_THAT_TAKE_CODE));
    let is_path = word.starts_with(b"~/") || starts_with_variable(word) || is_glob_of_input(word);
    let has_space = has_space(word);
    is_interpreted && (has_space || !is_path) || has_space && is_value_of_option(before)
}

/// Returns whether a word has an expansion, an operator or a glob of the shell.
fn has_code(before: &[&[u8]], word: &[u8]) -> bool {
    let has = |bytes: &[u8]| word.iter().any(|byte| bytes.contains(byte));
    let expands = word.starts_with(b"~/")
        || has(b"`")
        || (0..word.len()).any(|at| starts_with_variable(&word[at..]));
    if expands || word.ends_with(b";") || is_glob_of_input(word) {
        return true;
    }

    let name = word.split(|byte| *byte == b'=').next().unwrap_or_default();
    let is_several_words = word.starts_with(b"-") && name.contains(&b' ')
        || word.split(|byte| *byte == b' ').filter(|part| part.contains(&PLACEHOLDER)).count() > 1
            && !is_among(program_name(before[0]), "echo printf");
    let is_value = is_value_of_option(before) || word.starts_with(b"--") && name.len() < word.len();
    let is_url = word.windows(3).any(|window| window == b"://");
    let is_quoted_value =
        matches!(word[name.len()..], [b'=', first @ (b'"' | b'\''), .., last] if first == last);
    // ImageMagick's `a.gif[0]` ends with the bracket.
    let is_glob = has(b"?[") && has(b"./") && !has(b" %") && !word.ends_with(b"]");

    is_several_words
        || is_quoted_value && !name.contains(&b' ')
        || !is_value && !is_url && (has(b"|&;<>*") || is_glob || has_brace_list(word))
}

fn is_value_of_option(before: &[&[u8]]) -> bool {
    before.last().is_some_and(|last| last.starts_with(b"-")) && program_name(before[0]) != b"echo"
}

fn starts_with_variable(text: &[u8]) -> bool {
    matches!(text, [b'$', b'A'..=b'Z' | b'a'..=b'z' | b'_' | b'{' | b'(', ..])
}

fn is_glob_of_input(word: &[u8]) -> bool {
    let is_name = |byte: &u8| byte.is_ascii_alphanumeric() || b"\0*/._-".contains(byte);
    word.contains(&PLACEHOLDER) && word.contains(&b'*') && word.iter().all(is_name)
}

/// Finds `{a,b}` and `{1..3}`.
fn has_brace_list(word: &[u8]) -> bool {
    word.split(|byte| *byte == b'{').skip(1).any(|rest| {
        let inside = rest.iter().position(|byte| *byte == b'}').map_or(&[][..], |end| &rest[..end]);
        let is_list = inside.contains(&b',') || inside.windows(2).any(|pair| pair == b"..");
        is_list && !inside.iter().any(|byte| b" \"".contains(byte))
    })
}
