//! `--tmpfs PATH[:OPTIONS]`, with the options of `mount`.

use types::container_spec::{Mount, MountKind};

use super::amount;

/// Parses a temporary file system. Programs in it cannot be executed by default, as in Docker.
pub fn tmpfs(text: &str) -> Result<Mount, String> {
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
    if !target.starts_with('/') {
        return Err("it must be PATH[:OPTIONS] with an absolute path".to_owned());
    }
    let mut mount = Mount {
        kind: MountKind::Tmpfs,
        target: target.into(),
        ..Mount::default()
    };
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option.split_once('=') {
            Some(("size", size)) => mount.tmpfs_size_bytes = amount::bytes(size)?,
            Some(("mode", mode)) => {
                let parsed = u32::from_str_radix(mode, 8);
                mount.tmpfs_mode =
                    parsed.map_err(|_| format!("mode {mode:?} is not an octal file mode"))?;
            }
            None if matches!(option, "ro" | "rw") => mount.read_only = option == "ro",
            None if matches!(option, "exec" | "noexec") => mount.tmpfs_exec = option == "exec",
            // These are always set.
            None if matches!(option, "nosuid" | "nodev") => {}
            _ => {
                return Err(format!(
                    "unknown option {option:?}: valid options are size, mode, ro, rw, exec, noexec, \
                     nosuid and nodev"
                ));
            }
        }
    }
    Ok(mount)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_those_of_mount() {
        let mount = tmpfs("/run:rw,noexec,nosuid,size=64m,mode=1770").unwrap();
        assert_eq!((mount.kind, &*mount.target), (MountKind::Tmpfs, "/run"));
        assert_eq!(
            (mount.tmpfs_size_bytes, mount.tmpfs_mode),
            (64 << 20, 0o1770)
        );
        assert!(!mount.tmpfs_exec && !mount.read_only);
        let mount = tmpfs("/run:exec,ro").unwrap();
        assert!(mount.tmpfs_exec && mount.read_only);
        let mount = tmpfs("/run:exec,ro,noexec,rw").unwrap();
        assert!(
            !mount.tmpfs_exec && !mount.read_only,
            "the last one applies"
        );
        for (text, words) in [
            ("run", "absolute path"),
            ("/run:size=x", "it must be a size"),
            ("/run:mode=9", "is not an octal"),
            ("/run:uid=5", "unknown option \"uid=5\""),
        ] {
            let problem = tmpfs(text).unwrap_err();
            assert!(problem.contains(words), "{text}: {problem}");
        }
    }
}
