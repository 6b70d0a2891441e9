//! The examples of the library run to their end.

use std::process::Command;

macro_rules! examples {
    ($($name:ident $arguments:expr => $line:literal;)*) => {$(
        #[test]
        fn $name() {
            assert_prints(stringify!($name), &$arguments, $line);
        }
    )*};
}

examples! {
    election [] => "c leads";
    exclusive [] => "released the lock";
    fenced [] => "first teller:  is refused: its token";
    pool [] => "b failed";
    primes ["mem:", "2"] => "17984 primes";
    queue [] => "shipped milk in attempt 2";
    schedule [] => "writes the report";
    spread ["examples"] => "peer 4 has sent";
}

fn assert_prints(example: &str, arguments: &[&str], line: &str) {
    let output = Command::new(althing_testbed::example(example)).args(arguments).output();
    let output = output.expect("the example starts");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains(line), "{output:?}");
}
