//! Tests of the expansion of variables. `full`, `empty` and `path` are set; all others are not.

use super::*;

fn lookup(name: &str) -> Option<String> {
    let value = match name {
        "full" => "foobarbaz",
        "empty" => "",
        "path" => "/a/b.c/d.e",
        _ => return None,
    };
    Some(value.to_owned())
}

fn expand_word(text: &str) -> Result<String, String> {
    Expander::new('\\', &lookup).word(text)
}

#[test]
fn all_forms_of_variables_are_expanded() {
    for (text, expected) in [
        ("$full", "foobarbaz"),
        ("${full}_x$full_x", "foobarbaz_x"),
        ("${empty:-x}${empty-y}${nope:-z}${nope-$full}", "xzfoobarbaz"),
        ("${full:+x}${empty:+y}${empty+z}${nope+w}", "xz"),
        ("${full#f*b}|${full##f*b}|${full%b*}|${full%%b*}", "arbaz|az|foobar|foo"),
        ("${full/ba/fo}|${full//ba/fo}|${full//a?/}", "fooforbaz|fooforfoz|foobb"),
        ("${nope:-${full}_${empty:-z}}", "foobarbaz_z"),
        (r"${path##*/}${path%\.*}", "d.e/a/b.c/d"),
        ("$1$ a$", "$ a$"),
        ("${full:?no}${empty?no}", "foobarbaz"),
        (r#"'$full' "$full" \$full "a\"b\n""#, r#"$full foobarbaz $full a"b\n"#),
        (r#"$(x) `y` a\ b"#, "$(x) `y` a b"),
    ] {
        assert_eq!(expand_word(text).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn here_documents_keep_their_quotes() {
    let mut expander = Expander::new('\\', &lookup);
    let text = "don't $full \"${nope:-none}\" \\$x \\\n";
    let expanded = expander.document(text);
    assert_eq!(expanded.as_deref(), Ok("don't foobarbaz \"none\" $x \n"));
    assert_eq!(expander.unset, [Unset("nope".to_owned())]);
}

#[test]
fn a_backtick_can_be_the_escape_character() {
    let expanded = Expander::new('`', &lookup).word(r#"c:\dir\`"y`$full"#);
    assert_eq!(expanded.as_deref(), Ok(r#"c:\dir\"y$full"#));
}

#[test]
fn invalid_texts_are_rejected() {
    for (text, problem) in [
        ("${full!x}", "unsupported modifier (!) in substitution"),
        ("${full:%x}", "unsupported modifier (:%) in substitution"),
        ("${nope:?set it}", "nope: set it"),
        ("${nope?}", "nope: is not allowed to be unset"),
        ("${full", "syntax error: missing '}'"),
        ("${full:", "syntax error: missing '}'"),
        ("${}", "syntax error: bad substitution"),
        ("'a", "unexpected end of statement while looking for matching single-quote"),
        ("\"a", "unexpected end of statement while looking for matching double-quote"),
    ] {
        let expected = format!("failed to process \"{text}\": {problem}");
        assert_eq!(expand_word(text), Err(expected));
    }
}

#[test]
fn results_have_limits() {
    let long_value = |_: &str| Some("ab".repeat(30_000));
    let mut expander = Expander::new('\\', &long_value);
    assert_eq!(expander.word("$a$b").map(|word| word.len()), Ok(120_000));
    // Each variable has 60,000 bytes. The second text needs too many comparisons, and the results
    // of the other two exceed `VALUE_BYTES_MAX`.
    for text in ["$a$b$c", "${a//b*b/}", "${a//a/bbbbb}"] {
        assert!(expander.word(text).is_err(), "{text}");
    }
    let depth = DEPTH_MAX + 8;
    let nested = "${x:-".repeat(depth) + &"}".repeat(depth);
    assert!(expand_word(&nested).unwrap_err().ends_with("nested variables"));
}
