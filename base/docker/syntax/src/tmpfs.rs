//! `--tmpfs PATH[:OPTIONS]`, with the options of the command `mount`.

use types::container_spec::{Mount, MountKind};

use super::amount;
use super::env::name as name_of;

/// Pairs `(flag, default)` of `mount`. The flag `dirsync` is missing, because it has no opposite.
const FLAGS: [(&str, &str); 6] = [
    ("suid", "nosuid"),
    ("dev", "nodev"),
    ("noatime", "atime"),
    ("nodiratime", "diratime"),
    ("strictatime", "nostrictatime"),
    ("sync", "async"),
];

/// Flags that change nothing for the tmpfs of a container, or that current kernels ignore.
const WITHOUT_EFFECT: [&str; 7] =
    ["defaults", "relatime", "norelatime", "mand", "nomand", "private", "rprivate"];

/// Parses a tmpfs mount. It is `noexec` by default, as in Docker.
pub fn tmpfs(text: &str) -> Result<Mount, String> {
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
    if !target.starts_with('/') {
        return Err("it must be PATH[:OPTIONS] with an absolute path".to_owned());
    }
    let mut mount = Mount { kind: MountKind::Tmpfs, target: target.into(), ..Mount::default() };
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option.split_once('=') {
            // A size in bytes has its own field. A percentage stays an option, which overrides it.
            Some(("size", size)) if !size.ends_with('%') => {
                mount.tmpfs_size_bytes = amount::bytes(size)?;
                mount.tmpfs_options.retain(|earlier| name_of(earlier) != "size");
            }
            Some(("mode", mode)) => {
                let parsed = u32::from_str_radix(mode, 8);
                mount.tmpfs_mode =
                    parsed.map_err(|_| format!("mode {mode:?} is not an octal file mode"))?;
            }
            None if matches!(option, "ro" | "rw") => mount.read_only = option == "ro",
            None if matches!(option, "exec" | "noexec") => mount.tmpfs_exec = option == "exec",
            _ => add_option(&mut mount.tmpfs_options, option)?,
        }
    }
    Ok(mount)
}

/// Adds an option for which [`Mount`] has no field, and removes earlier options of the same name. A
/// default such as `nosuid` is not stored: it only removes its opposite.
pub fn add_option(options: &mut Vec<String>, option: &str) -> Result<(), String> {
    if let Some((flag, _)) = FLAGS.iter().find(|(_, default)| *default == option) {
        options.retain(|earlier| earlier.as_str() != *flag);
        return Ok(());
    }
    if !WITHOUT_EFFECT.contains(&option) {
        check_option(option)?;
        options.retain(|earlier| name_of(earlier) != name_of(option));
        options.push(option.to_owned());
    }
    Ok(())
}

fn check_option(option: &str) -> Result<(), String> {
    // Only digits are valid, but `parse` also accepts a leading `+`.
    let is_number = |text: &str| text.parse::<u32>().is_ok() && !text.starts_with('+');
    let is_flag = FLAGS.iter().any(|(flag, _)| *flag == option);
    let (is_valid, expected) = match option.split_once('=') {
        Some(("uid" | "gid", id)) => (is_number(id), "a number"),
        Some(("size", size)) => (size.strip_suffix('%').is_some_and(is_number), "a percentage"),
        Some(("nr_inodes" | "nr_blocks", count)) => {
            let digits = count.strip_suffix(['k', 'm', 'g']).unwrap_or(count);
            (is_number(digits), "a number, which can end with k, m or g")
        }
        Some(("mpol", policy)) => (!policy.is_empty(), "a memory policy"),
        None if option == "dirsync" || is_flag => return Ok(()),
        _ => {
            return Err(format!(
                "unknown option {option:?}: valid options are size, mode, uid, gid, nr_inodes, \
                 nr_blocks, mpol, and flags of mount such as ro, exec, suid, dev and noatime"
            ));
        }
    };
    if is_valid { Ok(()) } else { Err(format!("the value of {option:?} must be {expected}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_those_of_mount() {
        let mount = tmpfs("/run:rw,noexec,nosuid,size=64m,mode=1770").unwrap();
        assert_eq!((mount.kind, &*mount.target), (MountKind::Tmpfs, "/run"));
        assert_eq!((mount.tmpfs_size_bytes, mount.tmpfs_mode), (64 << 20, 0o1770));
        assert!(!mount.tmpfs_exec && !mount.read_only);
        let mount = tmpfs("/run:exec,ro").unwrap();
        assert!(mount.tmpfs_exec && mount.read_only);
        let mount = tmpfs("/run:exec,ro,noexec,rw").unwrap();
        assert!(!mount.tmpfs_exec && !mount.read_only, "the last one applies");
    }

    #[test]
    fn invalid_options_are_named() {
        for (text, message_part) in [
            ("run", "absolute path"),
            ("/run:size=x", "it must be a size"),
            ("/run:mode=9", "is not an octal"),
            ("/run:huge=never", "unknown option \"huge=never\""),
            ("/run:uid=x", "\"uid=x\" must be a number"),
            ("/run:size=%", "must be a percentage"),
        ] {
            let problem = tmpfs(text).unwrap_err();
            assert!(problem.contains(message_part), "{text}: {problem}");
        }
    }

    #[test]
    fn further_options_replace_earlier_ones() {
        for (options, expected) in [
            ("defaults,nosuid,nodev", ""),
            ("uid=1,gid=2,uid=3", "gid=2,uid=3"),
            ("suid,dev,nosuid,noatime", "dev,noatime"),
            ("size=1m,size=10%,nr_inodes=1k", "size=10%,nr_inodes=1k"),
            // A size in bytes is stored in `tmpfs_size_bytes`, so no option remains.
            ("size=10%,size=1m", ""),
        ] {
            let mount = tmpfs(&format!("/run:{options}")).unwrap();
            assert_eq!(mount.tmpfs_options.join(","), expected, "{options}");
        }
    }
}
