//! Files that would exhaust memory or time are refused early.

use std::fmt::Write as _;

use super::*;

#[test]
fn files_beyond_the_limits_are_refused() {
    // Each anchor repeats the previous one: nine times to grow in size, or once to grow in depth.
    let mut billion_laughs = "a: &a0 [x, x, x, x, x, x, x, x, x]\n".to_owned();
    let mut alias_chain = "a: &a0 [x]\n".to_owned();
    for number in 1..100 {
        let previous = number - 1;
        let items = vec![format!("*a{previous}"); 9].join(", ");
        writeln!(billion_laughs, "a{number}: &a{number} [{items}]").unwrap();
        writeln!(alias_chain, "a{number}: &a{number} [*a{previous}]").unwrap();
    }
    let environment: String = (0..500).map(|number| format!("V{number}: 1, ")).collect();
    let mut many_extends =
        format!("services:\n  base: {{image: x, environment: {{{environment}}}}}\n");
    many_extends.extend((0..5000).map(|number| format!("  s{number}: {{extends: base}}\n")));
    for (name, text, expected) in [
        ("aliases", billion_laughs, "more than 100000 values"),
        ("depth by aliases", alias_chain, "nested deeper than 64 levels"),
        ("size", " ".repeat(100 << 20), "more than 2097152 bytes"),
        ("lists", "[".repeat(10_000), "nested deeper than 64 levels"),
        (
            "maps",
            // The indentation stops growing, so that the file stays below the limit on size.
            (0..10_000).map(|level| " ".repeat(level.min(200)) + "a:\n").collect(),
            // Any error will do, and each error names the file.
            "compose.yaml",
        ),
        ("values", format!("[{}a]", "a, ".repeat(400_000)), "more than 100000 values"),
        ("own anchor", "a: &a [*a]".to_owned(), "part of its own anchor"),
        ("extends", many_extends, "more than 100000 values"),
        (
            "variables",
            format!("services: {{a: {{image: '{}'}}}}", "$LONG".repeat(1000)),
            "more than 1048576 bytes",
        ),
    ] {
        // Only the case "variables" uses `LONG`.
        let source = FakeSource::new(&text).with_variable("LONG", &"x".repeat(100_000));
        let errors = source.errors(DOCKER_STACK);
        assert!(errors.contains(expected), "{name}: {errors:.500}");
    }
}
