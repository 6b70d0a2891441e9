//! `althing run` beside GNU parallel: the same result, or a refusal before any task runs.
//!
//! Each use is a line of bash in which `@ OPTIONS @@` stands for either program.

use std::process::Output;

use althing_testbed::{clean_command, program};

use crate::support::{self, Site, code, stderr};

const FILES: &str = r"
    printf 'red fox\nblue jay\n' > one.txt; printf 'oak\nelm\n' > names; seq 3 > numbers
    printf 'id\treads\ns1\td/a_R1.fq.gz\n' > table; echo 'echo no line $1' > plain; chmod +x plain";

const SAME: [&str; 42] = [
    "seq 9 | @ --pipe --header : -N3 @@ 'echo {#}; cat'",
    "seq 9 | @ --pipe -L2 -N2 @@ paste -s",
    r"printf '>a\nAC\n>b\nG\nT\n' | @ --pipe --recstart '>' -N1 @@ wc -l",
    "@ -j1 --joblog - @@ true ::: a b | cut -f 1,7-",
    "@ --header : @@ echo %{URL} %{http_code} 5%{url} ::: url a",
    "@ @@ echo {2}-{1} x{}y ::: a 'b c' :::: names",
    "@ @@ echo {1} {2} {3} {-1} :::: names names ::::+ numbers ::: x y",
    "@ --link @@ echo ::: a b ::: 1 2 3; @ -k @@ echo ::::+ names <(seq 2)",
    "@ -a - @@ 'echo {1}/{2}' :::: names < numbers",
    r"printf 'echo a | rev\n\n  \nwc -l one.txt\n' | @ @@",
    "@ @@ ::: echo ::: a b",
    r"@ --header : --colsep '\t' @@ echo {reads/} {id} < table",
    "@ --header : @@ echo {b}{a} ::: a 1 2 ::: b 3",
    "@ --skip-first-line -d , @@ echo <<< a,b,c,",
    "seq 5 | @ -n2 @@ echo x{}y {2}",
    "seq 5 | @ -N2 @@ printf [%s] x{}y {2}",
    "seq 4 | @ -N2 @@ 'echo {2} > {1}.out'",
    "@ -N0 @@ echo ::: a b",
    "seq 7 | @ -j2 -X @@ echo f{}",
    "seq 7 | @ -j3 -m @@ 'echo f{}'",
    "seq 40000 | @ -X @@ 'printf %s\\\\n in/{}.txt' | cksum",
    "@ -I % @@ echo % {} {.} ::: a.b",
    "@ @@ echo {//} ::: a/b/ / a//b /a a ./a",
    "@ --plus @@ echo {..} {/...} {+/} {+..} {%.gz} {/R1/R2} ::: d/a_R1.x.fq.gz a.b",
    r"@ @@ echo {= s/_R1/_R2/ =} '{= s:(.*)/(.*):$2-$1: =}' ::: d/a_R1.fq",
    r#"@ --dry-run @@ 'wc {} > {.}.n' ::: "it's" 'a b.c' d"#,
    "@ --dry-run -q @@ sed 's/ /_/' out/{} ::: a",
    r"@ -v --tag @@ 'head {1}; printf {2}' ::: one.txt ::: x",
    "@ --tagstring '{#}:{.}' @@ cat ::: one.txt names",
    "@ --results out @@ echo ::: a b/c ::: x; @ --results 'to/{.}' @@ cat ::: one.txt",
    r"inner() { echo $1$1; }; outer() { inner $1; }; export -f inner outer; @ @@ outer ::: a",
    r#"f() { echo "[$1]"; }; export -f f; @ -q @@ f 'a | b' ::: a"#,
    "@ @@ '[[ {} == o* ]] && ls {} &> {}.{a,b}; echo $PARALLEL_SEQ' ::: one.txt names",
    "@ @@ X={} printenv X ::: 'a b'; @ @@ cd .. '&&' echo ::: a",
    "@ @@ ./plain ::: a",
    r#"@ -I % @@ "grep -E '^.{3}$' %; echo {1} {1.}" ::: names"#,
    "mkdir 'a b'; @ -q @@ cp {} 'a b/' ::: names",
    "@ @@ 'echo c{{1}..{2}} {1..{2}} ~{3}; [[ rooot =~ {4} ]]' ::: 1 ::: 3 ::: root ::: ro+t",
    "@ --header : @@ printf [%s] {1} {reads} < table",
    "@ --header : --results out @@ echo ::: size 1 ::: algo x",
    r"@ --dry-run --tagstring '{}\n' @@ echo ::: a",
    "@ -k -P 50% --will-cite --line-buffer --retries 2 --delay 0 @@ echo ::: a b c",
];

/// Each with a part of its message.
const REFUSED: [(&str, &str); 26] = [
    ("@ -C , @@ touch ran {2} ::: 'a;b'", "--colsep '[;]'"),
    ("@ @@ touch ran 'A{20}' {} ::: a", "-I @@"),
    (
        r#"mkdir -p out/1; "$ALTHING" run use --resume --results out -- touch ran ::: a"#,
        "no job `use` to resume",
    ),
    (r"printf 'a\n\nb\n' | @ -N2 @@ touch ran {2}", "line 2 is blank"),
    ("@ -C '|' @@ touch ran ::: a", "every character"),
    ("@ -C . @@ touch ran ::: a.b", r"'\.'"),
    (r#"@ -X @@ 'touch ran "a {} b"' ::: a b"#, "--batch"),
    ("@ -N2 @@ touch ran 'a {}' ::: a b", "--batch"),
    ("f() { touch ran; }; export -f f; @ @@ {1} {2} ::: f ::: a", "--env f"),
    ("@ @@ 'touch ran $PARALLEL_TMP/{}' ::: a", "mktemp"),
    ("@ -a names @@ touch ran :::: names ::::+ numbers", "after ::::"),
    ("@ @@ touch ran '|' wc ::: a", "'touch ran | wc'"),
    ("@ @@ touch ran '{= $_ = uc =}' ::: a", "no Perl"),
    ("@ --pipe @@ touch ran {}", "/dev/stdin"),
    ("@ -S 'a;b' @@ touch ran ::: a", "is no host"),
    ("@ touch ran ::: a @@", "OPTIONS -- COMMAND"),
    ("@ @@ touch ran :::: absent", "cannot read absent"),
    ("@ @@ touch ran ::: a :::", "is empty"),
    (r#"@ @@ touch ran ::: "$(cat names)""#, "one input or several"),
    ("@ @@ {} ::: 'touch ran'", "leave out the command"),
    ("@ @@ '{} | cat; touch ran' ::: 'echo a'", "'eval {}'"),
    ("@ --env UNSET @@ touch ran ::: a", "not exported"),
    (r"printf 'a,b\nc\n' | @ --csv @@ touch ran {2}", "line 2 has no column 2"),
    (r"printf 'a;b\n' | @ --csv @@ touch ran {2}", "--colsep '[;]'"),
    (r"@ --header : -C '\t' @@ touch ran {name} < table", "no column `name`"),
    (r#"printf 'a,"b\n' | @ --csv @@ touch ran"#, "not closed"),
];

/// These run, and differ. Each has a part of its warning.
const WARNED: [(&str, &str); 9] = [
    ("@ @@ true 'view -b' ::: a", "`view -b` is one argument"),
    ("@ @@ grep -c '' {} ::: names", "`` is one argument"),
    ("@ @@ true '#c' ::: a", "`#c` is one argument"),
    (r"@ @@ true '@RG\tID:{}' ::: a", "drop or change it"),
    ("@ @@ echo '{}   x' ::: a", "drop or change it"),
    ("@ @@ 'true > {.}.o' ::: a ::: b", "{1}_{2}"),
    ("@ -n2 @@ 'true > {}.o' ::: a b", "{1}_{2}"),
    ("@ -C , @@ true {}.fq ::: a,b", "{1}_{2}"),
    ("@ @@ echo {0} ::: a", "{0} is text"),
];

/// Returns the output of `line`, followed by the files of its folder.
fn run(line: &str, program: &str, separator: &str) -> Output {
    let site = Site::new();
    let line = line.replace("@@", separator).replace("@ ", &format!("{program} "));
    let list = "find . -type f | sort | xargs -d '\\n' tail -n +1";
    let script = format!("mkdir work; cd work; {FILES}\n{line}\nexit=$?; {list}; exit $exit");
    let mut bash = clean_command("bash");
    bash.args(["-c", &script]).current_dir(site.path("")).env("HOME", site.path(""));
    bash.env("ALTHING_ENGINE", "sqlite:../jobs.db")
        .env("PARALLEL_SHELL", "bash")
        .env_remove("PARALLEL");
    support::feed(bash.env("ALTHING", env!("CARGO_BIN_EXE_althing")), b"")
}

fn run_althing(line: &str) -> Output {
    run(line, "\"$ALTHING\" run use --replace", "--")
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs parallel"]
fn everyday_uses_give_the_result_of_gnu_parallel() {
    let parallel = program("parallel");
    for line in SAME {
        let theirs = run(line, &format!("{} -k -r", parallel.display()), "");
        let text =
            |output: &Output| (code(output), String::from_utf8_lossy(&output.stdout).into_owned());
        // Without `--`, a lone word is a name.
        let is_ambiguous = line.contains("@@ echo <<<");
        let unnamed = run(line, "\"$ALTHING\" run", if is_ambiguous { "--" } else { "" });

        for ours in [run_althing(line), unnamed] {
            assert_eq!(text(&ours), text(&theirs), "{line}: {}", stderr(&ours));
            assert!(!stderr(&ours).contains("GNU parallel"), "{line}: {}", stderr(&ours));
        }
    }
}

#[test]
fn a_sweep_has_the_combination_of_its_empty_words() {
    let output = run_althing("@ @@ echo [{1}{2}] ::: '' a ::: '' b");
    assert!(output.stdout.starts_with(b"[]\n[b]\n[a]\n[ab]\n"), "{output:?}");
}

#[test]
fn other_uses_are_refused_with_what_to_write() {
    for (line, advice) in REFUSED {
        let output = run_althing(line);
        let has_run = String::from_utf8_lossy(&output.stdout).contains("./ran");
        assert!(
            code(&output) == Some(2) && !has_run && stderr(&output).contains(advice),
            "{line}: {output:?}"
        );
    }
}

#[test]
fn a_use_that_runs_and_differs_says_so() {
    for (line, warning) in WARNED {
        let output = run_althing(line);
        assert!(output.status.success() && stderr(&output).contains(warning), "{line}: {output:?}");
    }
}

#[test]
fn a_use_of_an_earlier_release_keeps_its_result_and_gets_a_warning() {
    for (line, result) in [
        ("echo '>a' > genes; @ @@ grep -c '>' ::: genes", "1\n"),
        ("@ @@ expr {} '>' 1 ::: 2", "1\n"),
        ("@ @@ echo '$HOME' '*.txt' ::: a", "$HOME *.txt a\n"),
        ("@ -C , @@ echo {1}-{2} ::: a b,c", "a-\nb-c\n"),
        (r#"@ -C , @@ echo {2} ::: 'a,"b'"#, "\"b\n"),
    ] {
        let output = run_althing(line);
        assert!(output.stdout.starts_with(result.as_bytes()), "{line}: {output:?}");
        assert!(output.status.success() && stderr(&output).starts_with("warning: "), "{output:?}");
    }
}

#[test]
fn a_table_as_a_spreadsheet_saves_it_gives_its_columns() {
    let site = Site::new();
    for (options, input) in [
        ("--csv", "\u{feff}ID,Full name\r\n\r\n1,\"a, \"\"b\"\"\"\r\n,\r\n"),
        ("--csv --colsep |", "id|Full name\n1|a, \"b\""),
        ("--colsep ;", "id ; \"Full name\"\r1 ; \"a, \"\"b\"\"\" \r  \r"),
        ("--colsep \\t --skip-first-line", "Title\nid\tFull name\n1\ta, \"b\""),
    ] {
        let mut run = site.command(&format!("run table --replace --header : {options} --"), "");
        let output =
            support::feed(run.args(["printf", "[%s]", "{id}", "{Full name}"]), input.as_bytes());
        assert_eq!(output.stdout, b"[1][a, \"b\"]", "{output:?}");
    }
    assert_eq!(site.feed("run lines --csv -- printf [%s]", "\"a\n\nb\",c").stdout, b"[a\n\nb][c]");
    assert_eq!(
        site.feed("run kept -C , --keep-quotes -- printf [%s]", "\"a,b\"").stdout,
        b"[\"a][b\"]"
    );
}

#[test]
fn a_blank_line_moves_no_partner() {
    let output = run_althing(r"printf 'x\n\nz\n\n' | @ --link @@ echo {1}-{2} :::: - numbers");
    assert!(output.stdout.starts_with(b"x-1\n-2\nz-3\n==>"), "{output:?}");
}

#[test]
fn a_word_that_a_shell_would_split_or_drop_gets_a_warning() {
    for (line, is_loose) in [
        ("@ @@ mkdir -p 'd1 d2' ::: a", true),
        ("@ @@ true '' ::: a", true),
        ("@ -q @@ mkdir -p 'd1 d2' ::: a", false),
        ("mkdir 'a b'; @ @@ touch 'a b/{}' ::: a", false),
        ("@ --plus @@ 'f={}; test ${#f} = 3' ::: abc", false),
        ("@ --header : -I % @@ true '{text}' {a} ::: a b", false),
    ] {
        let output = run_althing(line);
        let has_warning = stderr(&output).contains("is one argument here");
        assert_eq!((code(&output), has_warning), (Some(0), is_loose), "{line}: {output:?}");
    }
}
