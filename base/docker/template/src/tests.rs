//! Tables of templates with their output or error.

use serde_json::{Value, json};

use super::{Template, TemplateError};

fn service() -> Value {
    json!({
        "ID": "abc",
        "Spec": {
            "Name": "web",
            "Labels": { "zone": "a", "owner": "ops" },
            "Mode": { "Replicated": { "Replicas": 3 } },
            "Env": ["A=1", "B=2"],
            "Empty": [],
        },
        "UpdateStatus": null,
        "Leader": true,
    })
}

/// The output of a template for [`service`].
fn execute(template: &str) -> Result<String, TemplateError> {
    Template::parse(template)?.execute(&service())
}

#[test]
fn rows_have_labels_by_name() {
    // In a row of a list command, the labels are one text. Here, `com.x/a` is `1,2`, so that `2` is
    // not a name; `b` is empty, and `c` is `x=y`.
    let row = json!({ "Labels": "com.x/a=1,2,b=,c=x=y" });
    for (template, expected) in [
        (r#"{{.Label "com.x/a"}}"#, "1,2"),
        (r#"<{{.Label "b"}}>"#, "<>"),
        (r#"{{.Label "c" | upper}}"#, "X=Y"),
        (r#"<{{.Label "2"}}>"#, "<>"),
    ] {
        assert_eq!(Template::parse(template).unwrap().execute(&row).unwrap(), expected);
    }
}

#[test]
fn values_and_blocks_are_evaluated_as_in_go() {
    for (template, expected) in [
        ("plain", "plain"),
        ("{{.ID}}", "abc"),
        ("{{ .Spec.Name }}/{{.ID}}", "web/abc"),
        ("{{json .Spec.Env}}", r#"["A=1","B=2"]"#),
        ("{{json .UpdateStatus}}", "null"),
        ("{{.Spec.Env}}", "[A=1 B=2]"),
        ("{{.Spec.Labels}}", "map[owner:ops zone:a]"),
        ("{{.Spec.Labels.zone}}", "a"),
        ("{{.Spec.Labels.nope}}", "<no value>"),
        (r#"{{index .Spec.Labels "zone"}}"#, "a"),
        (r#"<{{index .Spec.Labels "nope"}}>"#, "<>"),
        (r#"{{if index .Spec.Labels "nope"}}x{{end}}"#, ""),
        ("{{index .Spec.Env 1}}", "B=2"),
        (r#"{{(index .Spec.Labels "owner") | upper}}"#, "OPS"),
        ("{{with .Spec}}{{.Name}} of {{$.ID}}{{end}}", "web of abc"),
        ("{{if .Leader}}yes{{else}}no{{end}}", "yes"),
        ("{{if .UpdateStatus}}{{.UpdateStatus.State}}{{else}}none{{end}}", "none"),
        ("{{if .Spec.Mode.Global}}all{{else}}{{.Spec.Mode.Replicated.Replicas}}{{end}}", "3"),
        (r#"{{if eq .ID "x"}}1{{else if eq .ID "abc"}}2{{else}}3{{end}}"#, "2"),
        ("{{range .Spec.Env}}{{.}};{{end}}", "A=1;B=2;"),
        ("{{range $i, $e := .Spec.Env}}{{$i}}:{{$e}} {{end}}", "0:A=1 1:B=2 "),
        ("{{range $k, $v := .Spec.Labels}}{{$k}}={{$v}},{{end}}", "owner=ops,zone=a,"),
        ("{{range .Spec.Empty}}x{{else}}empty{{end}}", "empty"),
        ("{{range .UpdateStatus}}x{{end}}", ""),
        ("{{$n := .Spec.Name}}{{range .Spec.Env}}{{$n}} {{end}}", "web web "),
        ("{{$n := 1}}{{if true}}{{$n = 2}}{{end}}{{$n}}", "2"),
        ("{{$n := 1}}{{if true}}{{$n := 2}}{{end}}{{$n}}", "1"),
        ("a {{- .ID -}} b", "aabcb"),
        ("a{{/* not shown */}}b", "ab"),
        ("{{with .UpdateStatus}}x{{else}}{{.ID}}{{end}}", "abc"),
        ("{{\"a\\\"b\"}}{{`c`}}", "a\"bc"),
    ] {
        assert_eq!(execute(template).unwrap(), expected, "{template}");
    }
}

#[test]
fn functions_are_those_of_go_and_docker() {
    for (template, expected) in [
        ("{{upper .ID}}{{.ID | upper | lower}}", "ABCabc"),
        (r#"{{title "ready now"}}"#, "Ready Now"),
        (r#"{{join .Spec.Env ", "}}"#, "A=1, B=2"),
        (r#"{{join (split "a.b.c" ".") "-"}}"#, "a-b-c"),
        ("{{pad .ID 1 2}}|", " abc  |"),
        ("{{truncate .ID 2}}", "ab"),
        ("{{println .ID .Leader}}", "abc true\n"),
        ("{{print .ID .Leader}}", "abctrue"),
        (
            "{{printf \"%s has %d of %v%%\" .ID 3 .Spec.Mode.Replicated.Replicas}}",
            "abc has 3 of 3%",
        ),
        (r#"{{printf "%-5s|%5s|%.2f|%q" .ID .ID 1.5 .ID}}"#, "abc  |  abc|1.50|\"abc\""),
        ("{{len .Spec.Env}}{{len .Spec.Labels}}{{len .ID}}", "223"),
        ("{{if and .Leader (gt .Spec.Mode.Replicated.Replicas 2)}}big{{end}}", "big"),
        ("{{or .UpdateStatus .ID}}", "abc"),
        ("{{not .Leader}}", "false"),
        (r#"{{ne .ID "x"}}{{lt 1 2}}{{le 2 2}}{{ge 1 2}}"#, "truetruetruefalse"),
        (r#"{{eq .ID "x" "abc"}}"#, "true"),
    ] {
        assert_eq!(execute(template).unwrap(), expected, "{template}");
    }
}

#[test]
fn errors_have_a_reason() {
    let parentheses = "(".repeat(9999);
    for (template, message_part) in [
        (
            "{{.Nope}}",
            "no field .Nope: valid fields are ID, Leader, Spec, UpdateStatus (at character 3)",
        ),
        ("{{.Spec.Nope}}", "no field .Spec.Nope: valid fields are"),
        ("{{.ID.Nope}}", "no field .ID.Nope: .ID is a string"),
        ("{{.UpdateStatus.State}}", "no field .UpdateStatus.State: .UpdateStatus has no value"),
        ("a{{.ID", "\"{{\" is not closed"),
        ("{{if .ID}}x", "the if block is not closed"),
        ("{{range .Spec.Env}}x", "block is not closed"),
        ("{{end}}", "{{end}} does not belong to any block"),
        ("{{if .ID}}{{else}}{{else}}{{end}}", "a second {{else}}"),
        ("{{if .ID}}{{else end}}{{end}}", "{{else end}} is not supported"),
        ("{{}}", "a value is missing"),
        ("{{.ID | }}", "a value is missing"),
        ("{{nope .ID}}", "unknown function \"nope\""),
        ("{{.ID .ID}}", "this is not a function"),
        ("{{$x}}", "variable $x is not defined"),
        ("{{$x = 1}}", "variable $x is not defined"),
        (r#"{{"a}}"#, "the string is not closed"),
        (r#"{{join .ID ","}}"#, "join takes a list and a string, not a string and a string"),
        ("{{upper .Spec.Env}}", "upper takes a string, not a list"),
        ("{{upper}}", "for upper: want 1, got 0"),
        ("{{index .Spec.Env 9}}", "index 9 is outside a list of 2"),
        ("{{range .ID}}{{end}}", "range cannot iterate over a string"),
        (r#"{{template "x"}}"#, "{{template}} is not supported"),
        ("{{(.ID}}", "\"(\" is not closed"),
        ("{{.ID ? 1}}", "unexpected character '?'"),
        ("{{pad .ID 99999999 1}}", "is not a number of characters"),
        (r#"{{printf "%d" .ID}}"#, "%d cannot show a string"),
        (r#"{{printf "%s"}}"#, "missing argument for %s"),
        ("{{1x}}", "\"1x\" is not a number"),
        // The nesting limit is 100. The parentheses exceed it by far.
        (&"{{if .ID}}".repeat(101), "more than 100 nested blocks"),
        (&["{{", parentheses.as_str()].concat(), "is not closed"),
        (&["{{", parentheses.as_str(), "}}"].concat(), "more than 100 nested"),
    ] {
        let error = execute(template).unwrap_err().to_string();
        assert!(error.starts_with("template: "), "{template}: {error}");
        assert!(error.contains(message_part), "{template}: {error}");
    }
}
