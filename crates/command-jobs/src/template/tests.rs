use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

/// The parts of hostile inputs. Each command among them leaves a file.
const HOSTILE: [&[u8]; 32] = [
    b"$(touch ran)",
    b"`touch ran`",
    b"a[$(touch ran)]",
    b";touch ran;",
    b"\ntouch ran\n",
    b"';touch ran;'",
    b"\";touch ran;\"",
    b"\nEND\ntouch ran\n",
    b">ran",
    b"'",
    b"\"",
    b"\\",
    b"\\n",
    b" ",
    b"\t",
    b"\n",
    b"*",
    b"?",
    b"~",
    b"#",
    b"&",
    b"!!",
    b"$HOME",
    b"{}",
    b"{a,b}",
    b"}",
    b")",
    b"%s",
    b"-n",
    b"\xff\x81",
    "é报".as_bytes(),
    b"word",
];

/// The ways to start a script. `SH` is the shell, and `S` the script.
const STARTS: [&str; 14] = [
    "SH -c S",
    "SH -ec S name",
    "SH -ceuo noglob S",
    "SH -c -o nounset S",
    "SH +e -c -- S",
    "env -i PATH=/usr/bin:/bin SH -c S",
    "env -u ALTHING_VALUE_1 SH -uc S",
    "nice -n 1 env -i PATH=/usr/bin:/bin timeout 60 SH -c S",
    "flock /dev/null SH -c S",
    "SH ../wrapper SH -c S",
    "../wrapper SH -c S",
    "../wrapper --entrypoint SH image -c S",
    "find . -maxdepth 0 -exec SH -c S ;",
    "xargs SH -c S",
];

/// Runs its arguments in a clean environment, as `sudo` and `docker run` do.
const WRAPPER: &str = r#"#!/bin/sh
if [ "$1" = --entrypoint ]; then shell=$2; shift 3; set -- "$shell" "$@"; fi
exec env -i PATH=/usr/bin:/bin "$@"
"#;

/// Scripts, and what they print with `@` as the input. `P` prints each argument in brackets.
const SCRIPTS: [(&str, &str); 23] = [
    ("P {}", "[@]"),
    ("P out/{}.tmp", "[out/@.tmp]"),
    (r#"P "a {} b" 'c {} d'"#, "[a @ b][c @ d]"),
    (r#"P "it's {}" 'a "{}' \"{} \\{} \${}"#, r#"[it's @][a "@]["@][\@][$@]"#),
    (r#"x=v; P $x{} "$x{}" a#{}"#, "[v@][v@][a#@]"),
    (r#"P "$(P {} "{}" '{}')""#, "[[@][@][@]]"),
    (r#"P "`P {} '{}'`""#, "[[@][@]]"),
    (r#"P "`P {}; P \$-0 >/dev/null`""#, "[[@]]"),
    ("# don't\nP {} # \"{}\nP {}", "[@][@]"),
    ("f() { set -- x; shift; P {}; }; f", "[@]"),
    (r#"x={}; y="a{}" && P "$x" "$y""#, "[@][a@]"),
    ("x={} printenv x", "@\n"),
    (r#"for x in {}; do P "$x"; done"#, "[@]"),
    (r#"P "$(case a in (b) ;; a) P {};; esac) {}""#, "[[@] @]"),
    ("case {} in {}) P same;; *) P other;; esac", "[same]"),
    ("cat <<'END'\ndon't \"\nEND\nP {}", "don't \"\n[@]"),
    (r#"P ${unset:-{}} "${unset:-{}}" "${unset:-"a {}"}""#, "[@][@][a @]"),
    (r#"x={}.z; P "${x#{}}" "${x%'.z'}""#, "[.z][@]"),
    ("P $((1 << 2)) $(($(P {} | wc -c) > 0)) {}", "[4][1][@]"),
    ("( (P {}) | cat ) 2>&1 </dev/null", "[@]"),
    ("P \\\n  {} \\\n {}>&1", "[@][@]"),
    (r#"sh -c 'P "$1"' sh {}"#, "[@]"),
    (r#"if [ x{} != x ]; then P {}; fi; ! eval 'false' && P {}"#, "[@][@]"),
];

/// Like [`SCRIPTS`], for plain inputs only.
const DOCUMENTS: [(&str, &str); 4] = [
    ("cat <<END\n\"{}\" it's {} $(P {})\nEND\nP {}", "\"@\" it's @ [@]\n[@]"),
    ("cat <<-END | cat; P {}\n\t{}\n\tEND\n", "@\n[@]"),
    ("P \"$(cat <<END\n{}.\nEND\n)\"", "[@.]"),
    ("cat <<END\n${unset:-{}}\nEND", "@\n"),
];

const BASH_SCRIPTS: [(&str, &str); 9] = [
    (r#"bash -c "P $(printf %q {})""#, "[@]"),
    (r#"declare -A m; m[k{}]={}; P "${m[k{}]}""#, "[@]"),
    ("read -r -p {} x <<< a; P $x", "[a]"),
    (r"P $'\t{}\n' $'it\'s' {}", "[\t@\n][it's][@]"),
    (r#"a=({} "x{}"); declare -a b=({}); P "${a[@]}" "${b[@]}""#, "[@][x@][@]"),
    ("cat <(P {}) - <<< {}", "[@]@\n"),
    ("[[ ( x{} == x{} ) && a =~ (a|b)#? ]] && P {}", "[@]"),
    (r#"x=a; P "${x/a/{}}" "${x//$'\n'/b}" &> /dev/stdout {}"#, "[@][a][@]"),
    ("((P {}) | cat); for ((i = 0; i < 1; i++)) do P {}; done", "[@][@]"),
];

/// Scripts of bash that parse or compute with their input. Each prints `[7]` for 7.
const EVALUATING: [&str; 28] = [
    "P $((16#{}))",
    "printf -v x[{}] 7; P ${x[7]}",
    "cat <<END | sh\nP {}\nEND",
    ". /dev/stdin <<END\nP {}\nEND",
    r#"S=sh; "${S:-sh}" -c "P {}""#,
    r#"$(command -v sh) -ec "P {}""#,
    "env -S 'sh -c' 'P {}'",
    r#"sh -c '"$@"' _ sh -c 'P {}'"#,
    "P $(({}))",
    r#"P "$((10#{} + 0))""#,
    "P $[{}]",
    "((x = {})); P $x",
    "for ((x = {}; x < 8; x++)); do P $x; done",
    "[[ a && {} -gt 0 ]] && P 7",
    "let x={}; P $x",
    "declare -i x={}; P $x",
    "a[{}]=7; P ${a[7]}",
    "a=([7]=7); P ${a[{}]}",
    "x=01234567; P ${x:{}}",
    "eval P {}",
    r#"if true; then command eval "P '{}'"; fi"#,
    r#"trap "P {}" EXIT"#,
    "bash -c 'P {}'",
    r#"X=1 nice sh -ec "P {}""#,
    r#"$BASH -c "P {}""#,
    "flock /dev/null -c 'P {}'",
    "sh <<END\nP {}\nEND",
    "bash -s <<< 'P {}'",
];

fn bytes(words: &[&str]) -> Vec<Vec<u8>> {
    words.iter().map(|it| it.as_bytes().to_vec()).collect()
}

fn template(command: &[&str]) -> Template {
    Template::new(&bytes(command), &Syntax::default(), None)
}

fn expanded(command: &[&str], rows: &[Row]) -> Result<Expanded, Invalid> {
    template(command).expand(Values::new(rows, 7, 2))
}

fn expand(command: &[&str], rows: &[&[&str]]) -> Vec<OsString> {
    let rows: Vec<Row> = rows.iter().map(|row| bytes(row)).collect();
    expanded(command, &rows).expect("the command is accepted").words
}

/// An empty folder in which commands run.
struct Folder(tempfile::TempDir);

impl Folder {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        // A file that this process writes could still be open in another thread's child.
        let script = r#"mkdir work && printf %s "$0" > wrapper && chmod +x wrapper"#;
        let made = Command::new("sh").args(["-c", script, WRAPPER]).current_dir(&folder).status();
        assert!(made.expect("sh runs").success());
        Self(folder)
    }

    /// Returns what the command prints, or `None` if it is refused. No input may leave a file.
    fn prints(&self, command: &[&str], rows: &[Row]) -> Option<Vec<u8>> {
        let command: Vec<_> = command.iter().map(|it| it.replace("P ", "printf [%s] ")).collect();
        let command: Vec<_> = command.iter().map(String::as_str).collect();
        let Expanded { words, variables } = expanded(&command, rows).ok()?;
        let work = self.0.path().join("work");
        let mut child = Command::new(&words[0]);
        child.args(&words[1..]).envs(variables).current_dir(&work).stdin(Stdio::null());
        let output = child.output().expect("the program exists");
        assert!(output.status.success(), "{words:?} with {rows:?}: {output:?}");
        assert_eq!(work.read_dir().expect("a folder").count(), 0, "{words:?} ran its input");
        Some(output.stdout)
    }

    fn text(&self, command: &[&str], rows: &[&[&str]]) -> String {
        let rows: Vec<Row> = rows.iter().map(|row| bytes(row)).collect();
        String::from_utf8(self.prints(command, &rows).expect("it is accepted")).expect("text")
    }
}

fn hostile(random: &mut StdRng) -> Vec<u8> {
    let count = random.random_range(1..5);
    (0..count).flat_map(|_| HOSTILE.choose(random).expect("there are parts").to_vec()).collect()
}

fn start<'a>(start: &'a str, shell: &'a str, script: &'a str) -> Vec<&'a str> {
    let word = |word| match word {
        "SH" => shell,
        "S" => script,
        other => other,
    };
    start.split(' ').map(word).collect()
}

fn shown(bytes: &[u8]) -> &Path {
    Path::new(std::ffi::OsStr::from_bytes(bytes))
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
fn hostile_inputs_arrive_as_data_in_every_form_or_are_refused() {
    let folder = Folder::new();
    let mut random = StdRng::seed_from_u64(46_656);
    let rounds = if std::env::var_os("ALTHING_SOAK").is_some() { 40 } else { 1 };
    let starts = || std::iter::repeat_n(STARTS, rounds).flatten();
    let in_dash = SCRIPTS.iter().map(|it| ("dash", it));
    let in_bash = SCRIPTS.iter().chain(&BASH_SCRIPTS).map(|it| ("bash", it));
    for (shell, (script, expected)) in in_dash.chain(in_bash) {
        for form in starts().chain((shell == "dash").then_some("S")) {
            let command = start(form, shell, script);
            let input = hostile(&mut random);
            let expected: Vec<_> = expected.as_bytes().split(|it| *it == b'@').collect();
            let printed = folder.prints(&command, &[vec![input.clone()]]);
            let printed = printed.as_deref().map(shown);
            let expected = expected.join(&input[..]);
            let is_same = printed.map(Path::as_os_str) == Some(shown(&expected).as_os_str());
            assert!(is_same, "{command:?} with {:?} prints {printed:?}", shown(&input));
        }
    }
    for (shell, (script, expected)) in
        ["dash", "bash"].iter().flat_map(|s| DOCUMENTS.map(|it| (s, it)))
    {
        assert_eq!(folder.text(&[shell, "-c", script], &[&["a/b"]]), expected.replace('@', "a/b"));
        assert_eq!(folder.prints(&[shell, "-c", script], &[bytes(&["a b"])]), None);
    }
    for script in EVALUATING {
        assert_eq!(folder.text(&["bash", "-c", script], &[&["7"]]), "[7]", "{script}");
        for form in starts() {
            let input = [&b"a[$(touch ran)]"[..], &hostile(&mut random)].concat();
            assert_eq!(folder.prints(&start(form, "bash", script), &[vec![input]]), None);
        }
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
fn a_batch_repeats_the_words_of_a_script_as_it_does_those_of_a_command() {
    let folder = Folder::new();
    let mut random = StdRng::seed_from_u64(7776);
    for (shell, form) in ["dash", "bash"].into_iter().flat_map(|it| STARTS.map(|form| (it, form))) {
        let rows: Vec<Row> = (0..3).map(|_| vec![hostile(&mut random)]).collect();
        let script = r#"P out/{}.tmp {#} "a {}" '{/}'-"$(P {} | wc -c)" # {}"#;
        let mut expected = folder.prints(&["printf", "[%s]", "out/{}.tmp", "{#}", "a {}"], &rows);
        for row in &rows {
            let word = format!("{{/}}-{}", row[0].len() + 2);
            let printed = folder.prints(&["printf", "[%s]", &word], std::slice::from_ref(row));
            expected.as_mut().expect("accepted").extend(printed.expect("accepted"));
        }
        assert_eq!(folder.prints(&start(form, shell, script), &rows), expected, "{form}");
    }
}

#[test]
fn a_command_that_could_mean_two_things_is_refused_without_any_input() {
    let refusal = |command: &[&str], batch| template(command).check(batch).err();
    for (script, batch, expected) in [
        ("echo 'a {}", 1, Refusal::Unclear),
        ("echo $(cat {}", 1, Refusal::Unclear),
        (r#"echo "${x:-'{}'}""#, 1, Refusal::Unclear),
        (r#"f() { echo "${1}"; }; f {}"#, 1, Refusal::AfterDollar),
        (r"find {} -exec rm \{} +", 1, Refusal::AfterBackslash),
        (r#"echo `echo \"{}\"`"#, 1, Refusal::EscapeInBackticks),
        ("cat <<'END'\n{}\nEND", 1, Refusal::LiteralDocument),
        ("tool &> log", 1, Refusal::BashSyntax),
        ("[[ -e a || {} = b ]]", 1, Refusal::BashSyntax),
        ("x_{}=1; tool", 1, Refusal::InName),
        (r#"echo "$x_{}""#, 1, Refusal::InName),
        ("tool;", 1, Refusal::NoPlaceAtEnd),
        ("tool -v\n", 1, Refusal::NoPlaceAtEnd),
        ("tool # all", 1, Refusal::NoPlaceAtEnd),
        ("gzip < {} > {}.gz", 2, Refusal::NotRepeatable),
        (r#"x={}; rm "$x""#, 2, Refusal::NotRepeatable),
        ("cat <<END\n{}\nEND", 2, Refusal::NotRepeatable),
        ("sh -c 'rm {}'", 2, Refusal::NotRepeatable),
    ] {
        assert_eq!(refusal(&[script], batch), Some(expected.into()), "{script}");
    }
    assert_eq!(refusal(&["sh", "-c", "rm -r data/$1"], 1), Some(Refusal::TakenAsName.into()));
    assert_eq!(refusal(&["sh", "-c"], 2), Some(Refusal::NotRepeatable.into()));
    for accepted in [&["sh", "-c", "rm $0 $1"][..], &["wc -l <"], &["echo $(({3}))"], &["a # {}"]] {
        assert_eq!(refusal(accepted, 1), None, "{accepted:?}");
    }
}

#[test]
fn only_the_words_that_a_shell_parses_restrict_an_input() {
    let accepts = |line: &str| {
        let command: Vec<_> = line.split(' ').collect();
        expanded(&command, &[bytes(&["a b"])]).map(|it| it.words.contains(&"a b".into()))
    };
    for line in [
        "bash align.sh -c {}",
        "nice sh align.sh -src {}",
        "grep ssh -c {}",
        "sbatch -c x{} job.sh {}",
        "env X=1 tool -S {}",
        "flock lock grep -c x{} {}",
        "ssh -i {} host uptime",
        "ssh -p 22 host {}",
        "sh -c",
    ] {
        assert_eq!(accepts(line), Ok(true), "{line}");
    }
    for line in [
        "ssh -vp22 host rm {}",
        "timeout 5 ssh host rm",
        "grep bash -c {}",
        "sudo su -c ./{} app",
        "sbatch --wrap=./{}",
        "script -qec ./{} /dev/null",
        "sg root ./{}",
    ] {
        assert!(accepts(line).is_err(), "{line}");
        let command: Vec<_> = line.split(' ').collect();
        assert!(expanded(&command, &[bytes(&["in/报告-1.txt"])]).is_ok(), "{line}");
    }
}

#[test]
fn any_text_is_read_to_its_end() {
    const PARTS: [&str; 28] = [
        "{}", "{}", " ", "\n", "'", "\"", "`", "\\", "$", "(", "((", ")", "${", "}", "[", "]",
        "[[", "<", "<<", ">", "&", "#", "=", ":", "a", "case a", "esac", "sh -c",
    ];
    let mut random = StdRng::seed_from_u64(1296);
    for _ in 0..20_000 {
        let script: String = (0..12).map(|_| *PARTS.choose(&mut random).expect("a part")).collect();
        let rows = [bytes(&["SECRET"]), bytes(&["SECRET"])];
        for rows in [&rows[..1], &rows] {
            let Ok(Expanded { words, .. }) = expanded(&["sh", "-c", &script], rows) else {
                continue;
            };
            let text = words[2].to_string_lossy();
            assert!(!text.contains("SECRET") && !text.contains('\0'), "{script:?}");
        }
    }
}

#[test]
fn replacement_strings_take_parts_of_the_input() {
    let command = ["c", "{}", "{.}", "{/}", "{//}", "out/{/.}.jpg", "{#}-{%}", "{x}", "{0}"];
    let expected =
        ["c", "a.d/b c.png", "a.d/b c", "b c.png", "a.d", "out/b c.jpg", "7-2", "{x}", "{0}"];
    assert_eq!(expand(&command, &[&["a.d/b c.png"]]), expected);
    assert_eq!(expand(&["c", "{.}", "{//}"], &[&["a.d/b"]]), ["c", "a.d/b", "a.d"]);
    assert_eq!(expand(&["c", "{//}"], &[&["/a"], &["a"]]), ["c", "/", "."]);
}

#[test]
fn columns_and_batches_become_words() {
    assert_eq!(expand(&["c"], &[&["a", "b"]]), ["c", "a", "b"]);
    assert_eq!(expand(&["c", "{2/}", "{-2}", "{3}"], &[&["a", "x/b"]]), ["c", "b", "a", ""]);
    assert_eq!(expand(&["c", "-f{}", "{#}"], &[&["a"], &["b"]]), ["c", "-fa", "-fb", "7"]);
    let folder = Folder::new();
    let exec = |script| ["-exec", "sh", "-c", script, ";"];
    let two = [&["find", ".", "-maxdepth", "0"][..], &exec("P {/}"), &exec("P {//}")].concat();
    assert_eq!(folder.text(&two, &[&["a/b"]]), "[b][a]");
    assert_eq!(folder.text(&["printf [%s]"], &[&["a b"], &["c"]]), "[a b][c]");
    assert_eq!(folder.text(&["P {} out/{} '{}'"], &[&["a", "b"]]), "[a][b][out/a b][a b]");
    assert_eq!(folder.text(&["echo $(({} * {#})) {}>&1"], &[&["2"]]), "14 2\n");
    assert_eq!(folder.text(&["echo $(({1} {2} 0x{3}))"], &[&["(1+2)", "*", "f"]]), "45\n");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs linux")]
fn a_shown_command_does_in_a_shell_what_the_expanded_one_does() {
    let folder = Folder::new();
    let mut random = StdRng::seed_from_u64(216);
    for (script, _) in (0..5).flat_map(|_| SCRIPTS.iter().chain(&BASH_SCRIPTS)) {
        let script = script.replace("P ", "printf [%s] ");
        for command in [&["bash", "-c", &script][..], &["printf", "[%s]", "it's {}", "{}"]] {
            let rows = [vec![hostile(&mut random)]];
            let line = template(command).show(Values::new(&rows, 7, 2)).expect("it is accepted");
            let mut shell = Command::new("bash");
            shell.arg("-c").arg(shown(&line)).current_dir(folder.0.path().join("work"));
            let printed = shell.stdin(Stdio::null()).output().expect("bash runs").stdout;
            assert_eq!(Some(printed), folder.prints(command, &rows), "{:?}", shown(&line));
        }
    }
}

#[test]
fn an_edit_is_a_substitution_or_refused() {
    let syntax = Syntax { strings: Strings::Plus, ..Syntax::default() };
    let edit = |text: &str| {
        let rows = [vec![b"d/a_R1.\xff.gz".to_vec()]];
        Label::new(text.as_bytes(), &syntax).ok().map(|it| it.fill(Values::new(&rows, 1, 1)))
    };
    for (text, expected) in [
        (r"{= s/_r(\d)/-$1\1${1}x/i; s:.*/:: =}", &b"a-111x.\xff.gz"[..]),
        (r"{=1 s/\./\$/g=}", b"d/a_R1$\xff$gz"),
        ("{%.gz}|{#d/}|{/R1/R2}", b"d/a_R1.\xff|a_R1.\xff.gz|d/a_R2.\xff.gz"),
        ("{/..} {...} {+.} {+/}", b"a_R1 d/a_R1.\xff.gz gz d"),
    ] {
        assert_eq!(edit(text).as_deref(), Some(expected), "{text}");
    }
    for text in [
        "{= $_ = uc =}",
        "{= s/a/$x/ =}",
        "{= s/$x/a/ =}",
        r"{= s/a/\U$&/ =}",
        "{= s/a/1+1/e =}",
        "{= s/a(?=b)// =}",
        "{= s/x*/-/g =}",
        "{##}",
        "{%.*}",
        "{:-x}",
    ] {
        assert_eq!(edit(text), None, "{text}");
    }
}

#[test]
fn a_word_passes_only_if_nobody_would_write_it_for_a_shell() {
    let finds = |line: &str| {
        let words: Vec<_> = line.split("  ").collect();
        let doubt = find_doubt(&bytes(&words), &Syntax::default(), |name| name == b"wc");
        matches!(doubt, Some(Doubt::Code(_) | Doubt::Operator(_)))
    };
    for line in [
        "cat  {}  |  wc",
        "cat  {}  | wc -l",
        "bwa  mem  {}  |  samtools  view",
        "echo  {}  |  LC_ALL=C  wc",
        "rm  {}  &&  touch  {}",
        "grep  -c  >  {}",
        "zcat  {}>{.}",
        "tool  {}  2>/dev/null",
        "sleep  {};  echo",
        "tool  -o  $OUT/{}",
        "echo  -e  in $HOME",
        "echo  $(basename {})",
        "cp  {}  ~/backup",
        "rm  -f  {}/*.tmp",
        "ls  *.txt",
        "touch  {}.{a,b}",
        "touch  {}.a {}.b",
        "convert  -resize 200  {}",
        r#"awk  "{print \$1}""#,
        r"find  {}  -exec  wc  \;",
        r"find  {}  -name  \*.txt",
        r"printf  %s\\n",
        r"echo  a\ b",
        r#"tool  --opt="a b""#,
        "ls  f?.txt",
        "ls  f[12].txt",
        "sed  s:a:$PATH:",
    ] {
        assert!(finds(line), "{line}");
    }
    for line in [
        "awk  $1 > 3 {print $NF}  {}",
        "sed  s/$/;/",
        "grep  -E  warn|error",
        "cut  -d  |  -f1",
        "sort  -t  |  table",
        "grep  |  table",
        "find  {}  -name  *.fq  -exec  wc  -l  ;",
        "jq  .a | .b",
        "python3  -c  import sys; print(sys.argv)",
        r#"sh  -c  wc "$1" > $OUT  sh"#,
        "ssh  host  cd /x && wc {}",
        "curl  -d  {\"a\":1,\"b\":2}  http://host/?a={}&b=1",
        "convert  {}  -resize  200x200>  out/{/}",
        "rsync  --exclude=*.o  {}  to",
        "echo  {1} and {2}",
        r"printf  %s\n",
        r"sed  s/\*/x/",
        "convert  in/{}[0]  out.png",
    ] {
        assert!(!finds(line), "{line}");
    }
}
