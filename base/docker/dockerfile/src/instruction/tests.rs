//! Tables of instructions, and of their errors.

use super::*;
use crate::scanner::{DEFAULT_ESCAPE, instructions};

fn parse(text: &str) -> Result<Instruction, String> {
    let raw = instructions(text, DEFAULT_ESCAPE).unwrap().remove(0);
    Instruction::parse(&raw, DEFAULT_ESCAPE).map_err(|problem| match problem {
        Problem::Arguments(message) | Problem::Syntax(message) => message,
    })
}

#[test]
fn commands_are_lists_or_texts() {
    let exec = |words: &[&str]| Command::Exec(words.iter().map(ToString::to_string).collect());
    for (text, expected) in [
        (r#"CMD ["a", "b c"] "#, exec(&["a", "b c"])),
        ("cmd []", exec(&[])),
        ("CMD ['a']", Command::Shell("['a']".into())),
        (r#"CMD ["a"] > x"#, Command::Shell(r#"["a"] > x"#.into())),
        ("CMD [1]", Command::Shell("[1]".into())),
        ("CMD a   b", Command::Shell("a   b".into())),
    ] {
        assert_eq!(parse(text), Ok(Instruction::Cmd(expected)), "{text}");
    }
}

#[test]
fn here_documents_become_commands_or_scripts() {
    let shell = ["sh".to_owned(), "-c".to_owned()];
    for (text, shell_argument, script_content) in [
        ("RUN <<-E\n\ta $b\n\tE", "a $b\n", None),
        ("RUN << E\na\nE", "a\n", None),
        ("RUN <<E cat\na\nE", "<<E cat\na\nE", None),
        ("RUN cat <<E\na\nE", "cat <<E\na\nE", None),
        // A document that starts with `#!` runs as a file, which is named after its delimiter.
        ("RUN <<E\n#!/x\nE", "/dev/pipes/E", Some("#!/x\n")),
    ] {
        let Ok(Instruction::Run(run)) = parse(text) else {
            panic!("{text}");
        };
        let (program, script) = run.program(&shell);
        assert_eq!(program, ["sh", "-c", shell_argument], "{text}");
        assert_eq!(script.map(|(_path, content)| content).as_deref(), script_content);
    }
}

#[test]
fn copies_have_sources_and_a_destination() {
    let copy = |text: &str| match parse(text) {
        Ok(Instruction::Copy(copy) | Instruction::Add(copy)) => *copy,
        other => panic!("{text}: {other:?}"),
    };
    let copied = copy("COPY --from=b --chown=u:g --exclude=*.a --exclude=b x y /z/");
    assert_eq!(copied.sources, ["x", "y"]);
    assert_eq!((copied.from.as_str(), copied.destination.as_str()), ("b", "/z/"));
    assert_eq!(copied.excluded, ["*.a", "b"]);
    assert_eq!(copy(r#"COPY ["a b", "/c d/"]"#).sources, ["a b"]);
    // Two here-documents, `A` and `B`, surround the only file source.
    let copied = copy("COPY <<A f << B /d/\n1\nA\n2\nB");
    assert_eq!(copied.sources, ["f"]);
    assert_eq!(copied.documents[1].text, "2\n");
}

/// Parses and converts the value of `RUN --mount`.
fn mount(options: &str) -> Result<Mount, String> {
    match parse(&format!("RUN --mount={options} true"))? {
        Instruction::Run(run) => run.mounts[0].mount(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn mounts_have_options() {
    let cache = mount("type=Cache,target=/c,mode=0700,uid=5,sharing=LOCKED").unwrap();
    assert_eq!((cache.kind, cache.mode, cache.uid), (MountKind::Cache, Some(0o700), 5));
    assert_eq!(mount("type=tmpfs,dst=/t,size=1m").unwrap().size_bytes, Some(1 << 20));
    assert_eq!(mount("from=a,target=/t,rw").unwrap().is_read_only, Some(false));
    assert_eq!(mount(r#"type=cache,\"id=a,b\",ro"#).unwrap().id, "a,b");
}

#[test]
fn invalid_mounts_are_rejected() {
    for (text, message_start) in [
        ("type=cash,target=/x", "unsupported mount type \"cash\" (did you mean cache?)"),
        ("type=secret", "the secret mount needs an id"),
        ("from=$x,target=/t", "'from' doesn't support"),
        ("target=/t,tip=1", "unexpected key 'tip'"),
        ("target=/t,mode=9", "invalid value \"9\" for mode"),
        ("target=/t,size=-1", "invalid value \"-1\" for size"),
    ] {
        let error = mount(text).unwrap_err();
        assert!(error.starts_with(message_start), "{error}");
    }
}

#[test]
fn invalid_instructions_are_rejected() {
    for (text, message_start) in [
        ("RUNN a", "unknown instruction: RUNN (did you mean RUN?)"),
        ("ENV A", "ENV must have two arguments"),
        ("ENV", "ENV requires at least one argument"),
        ("ENV =a", "ENV names can not be blank"),
        ("ARG =a", "ARG names can not be blank"),
        ("WORKDIR", "WORKDIR requires exactly one argument"),
        ("SHELL sh -c", "SHELL requires the arguments to be in JSON form"),
        ("ONBUILD onbuild RUN a", "Chaining ONBUILD via"),
        ("ONBUILD from a", "FROM isn't allowed as an ONBUILD trigger"),
        ("COPY a", "COPY requires at least two arguments, but only one"),
        ("COPY http://a/b c", "source can't be a URL for COPY"),
        ("COPY --from=$a b c", "variable expansion is not supported for --from"),
        ("RUN --network=all a", "invalid network mode \"all\""),
        ("RUN --device=gpu a", "--device is not supported"),
        ("HEALTHCHECK --interval=5 CMD a", "--interval=5: it must be a duration"),
        ("HEALTHCHECK a", "Unknown type \"a\" in HEALTHCHECK (try CMD)"),
        ("USER --x a", "unknown flag: --x"),
    ] {
        let error = parse(text).unwrap_err();
        assert!(error.starts_with(message_start), "{error}");
    }
}
