//! Resolves the user of a container with the image's `/etc/passwd` and `/etc/group`.
//!
//! These files are untrusted: they are read with limits, and a numeric user or group is an ID,
//! never a name (CVE-2024-40635, CVE-2026-46680, CVE-2026-47262).

use std::io::{BufRead, BufReader, Read};
use std::ops::ControlFlow;

use archive::Descriptors;

use crate::container_root::ContainerRoot;
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::spec::RuntimeSpec;

/// Highest user or group ID, as in Docker; higher ones become negative in some programs.
pub(crate) const ID_MAX: u32 = i32::MAX as u32;
/// Maximum size of a file in bytes; the rest is ignored.
const FILE_BYTES_MAX: u64 = 8 << 20;
/// Longest line in bytes; longer ones are skipped.
const LINE_BYTES_MAX: usize = 64 << 10;
/// Maximum number of groups of a process, from `linux/limits.h`.
const GROUPS_MAX: usize = 65_536;

/// User of the container's program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct User {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// All groups of the process, starting with `gid`, which must be included (CVE-2023-25173).
    pub(crate) groups: Vec<u32>,
    pub(crate) home: String,
}

/// Opens a file of the image by its path; `None` if it does not exist. Tests supply their own.
pub(crate) type OpenFile<'a> = &'a dyn Fn(&str) -> Result<Option<Box<dyn Read>>>;

/// Resolves the user of a spec with the files in `root`.
pub(crate) fn find(
    root: &ContainerRoot,
    spec: &RuntimeSpec,
    descriptors: &Descriptors,
) -> Result<User> {
    let open = |path: &str| -> Result<Option<Box<dyn Read>>> {
        let file = root.open_file(Step::User, path, descriptors)?;
        Ok(file.map(|file| Box::new(file) as Box<dyn Read>))
    };
    resolve(&spec.user, &spec.additional_groups, &open)
}

/// Resolves `user[:group]` and supplementary groups. An empty user means root.
pub(crate) fn resolve(user: &str, extra_groups: &[String], open: OpenFile<'_>) -> Result<User> {
    let (user_part, group_part) = user.split_once(':').unwrap_or((user, ""));
    let user_key = if user_part.is_empty() { "0" } else { user_part };
    let PasswdEntry { name, uid, default_gid, home } = find_passwd_entry(user_key, open)?;
    let explicit_group = Some(group_part).filter(|group| !group.is_empty());
    let requested_groups: Vec<&str> =
        explicit_group.into_iter().chain(extra_groups.iter().map(String::as_str)).collect();
    // With an explicit group, Docker ignores the user's group memberships.
    let member = name.as_deref().filter(|_| explicit_group.is_none());
    let (requested_gids, member_of) = find_groups(&requested_groups, member, open)?;
    // An explicit group is the first of the requested ones.
    let gid = if explicit_group.is_some() { requested_gids[0] } else { default_gid };
    let mut groups = vec![gid];
    groups.extend(member_of);
    groups.extend(requested_gids);
    dedup(&mut groups);
    if groups.len() > GROUPS_MAX {
        return Err(RuntimeError::refuse(Step::User, user_key, "it is in too many groups"));
    }
    // A relative home would depend on the working directory.
    let home = home.filter(|path| path.starts_with('/')).unwrap_or_else(|| "/".to_owned());
    Ok(User { uid, gid, groups, home })
}

struct PasswdEntry {
    name: Option<String>,
    uid: u32,
    default_gid: u32,
    home: Option<String>,
}

/// Finds a user by name or number. As in Docker, a number needs no entry, and then has the group 0.
fn find_passwd_entry(key: &str, open: OpenFile<'_>) -> Result<PasswdEntry> {
    let numeric_uid = parse_id(key)?;
    let mut entry =
        numeric_uid.map(|uid| PasswdEntry { name: None, uid, default_gid: 0, home: None });
    each_line(open, "/etc/passwd", |line| {
        let fields: Vec<&str> = line.split(':').collect();
        if let [name, _password, uid, gid, _comment, home, ..] = fields[..]
            && let (Some(uid), Some(default_gid)) = (id_in_file(uid), id_in_file(gid))
            && numeric_uid.map_or(name == key, |numeric_uid| numeric_uid == uid)
        {
            let name = (!name.is_empty()).then(|| name.to_owned());
            entry = Some(PasswdEntry { name, uid, default_gid, home: Some(home.to_owned()) });
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    })?;
    let reason = "the image's /etc/passwd has no such user";
    entry.ok_or_else(|| RuntimeError::refuse(Step::User, key, reason))
}

fn id_in_file(field: &str) -> Option<u32> {
    field.parse().ok().filter(|id| *id <= ID_MAX)
}

/// Returns the IDs of the groups `names`, in order, and the IDs of all groups that list the user
/// `member` in `/etc/group`.
fn find_groups(
    names: &[&str],
    member: Option<&str>,
    open: OpenFile<'_>,
) -> Result<(Vec<u32>, Vec<u32>)> {
    // A number is its own ID. A name has `None` until its line is found.
    let mut ids = names.iter().map(|name| parse_id(name)).collect::<Result<Vec<_>>>()?;
    let mut member_of = Vec::new();
    each_line(open, "/etc/group", |line| {
        let fields: Vec<&str> = line.split(':').collect();
        if let [name, _password, gid, members, ..] = fields[..]
            && let Some(id) = id_in_file(gid)
        {
            for (wanted, found) in names.iter().zip(&mut ids) {
                if found.is_none() && *wanted == name {
                    *found = Some(id);
                }
            }
            let is_member = members.split(',').any(|listed| Some(listed) == member);
            // One group more than the maximum is kept, so that the caller refuses the user.
            if is_member && member_of.len() <= GROUPS_MAX {
                member_of.push(id);
            }
        }
        ControlFlow::Continue(())
    })?;
    let missing = |name: &str| {
        let reason = "the image's /etc/group has no such group";
        RuntimeError::refuse(Step::User, format!("group {name}"), reason)
    };
    let gids = names.iter().zip(ids).map(|(name, id)| id.ok_or_else(|| missing(name)));
    Ok((gids.collect::<Result<_>>()?, member_of))
}

/// Parses a numeric ID and checks its range. Returns `None` if the text is a name.
fn parse_id(text: &str) -> Result<Option<u32>> {
    if text.is_empty() {
        return Err(RuntimeError::refuse(Step::User, "\"\"", "an empty name"));
    }
    // A negative number is refused, instead of being looked up as a name.
    let is_number =
        text.strip_prefix('-').unwrap_or(text).bytes().all(|byte| byte.is_ascii_digit());
    if !is_number {
        return Ok(None);
    }
    match text.parse::<u32>() {
        Ok(id) if id <= ID_MAX => Ok(Some(id)),
        Ok(_) | Err(_) => {
            Err(RuntimeError::refuse(Step::User, text, format!("IDs must be 0 to {ID_MAX}")))
        }
    }
}

/// Calls `visit` for the lines of a file until it breaks. Skips comments and overlong lines.
fn each_line(
    open: OpenFile<'_>,
    path: &str,
    mut visit: impl FnMut(&str) -> ControlFlow<()>,
) -> Result<()> {
    let Some(file) = open(path)? else { return Ok(()) };
    let mut reader = BufReader::new(file.take(FILE_BYTES_MAX));
    let mut line = Vec::new();
    loop {
        line.clear();
        let count = (&mut reader)
            .take(LINE_BYTES_MAX as u64)
            .read_until(b'\n', &mut line)
            .during(Step::User, path)?;
        if count == 0 {
            return Ok(());
        }
        if line.last() != Some(&b'\n') && count == LINE_BYTES_MAX {
            reader.skip_until(b'\n').during(Step::User, path)?;
            continue;
        }
        let text = String::from_utf8_lossy(&line);
        let text = text.trim_end_matches(['\n', '\r']);
        if !text.starts_with('#') && visit(text).is_break() {
            return Ok(());
        }
    }
}

/// Removes duplicates and keeps the order.
fn dedup(groups: &mut Vec<u32>) {
    let mut seen = std::collections::BTreeSet::new();
    groups.retain(|group| seen.insert(*group));
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "\
root:x:0:0:root:/root:/bin/sh
# comment:x:5:5::/:
broken line
huge:x:4294967295:0::/:/bin/sh
negative:x:-1:0::/:/bin/sh
web:x:1000:1001:Web,,,:/srv/web:/bin/sh
1000:x:7:7:a name that is a number:/nope:/bin/sh
nohome:x:1002:1002::relative:/bin/sh
";
    const GROUP: &str = "\
root:x:0:
web:x:1001:
www:x:33:web,other
adm:x:4:other,web
big:x:4294967295:web
";

    /// Resolves a user with these contents of the two files. An empty text is a missing file.
    fn resolve_in(passwd: &str, group: &str, user: &str, additional: &[&str]) -> Option<User> {
        let open = |path: &str| -> Result<Option<Box<dyn Read>>> {
            let text = if path == "/etc/passwd" { passwd } else { group };
            let bytes = text.as_bytes().to_vec();
            Ok((!text.is_empty()).then(|| Box::new(std::io::Cursor::new(bytes)) as Box<dyn Read>))
        };
        let additional: Vec<_> = additional.iter().map(|name| String::from(*name)).collect();
        resolve(user, &additional, &open).ok()
    }

    #[test]
    fn users_and_groups_are_resolved_as_in_docker() {
        // Each case is the user, the additional groups, and the expected UID, GID, groups and home.
        type Expected = Option<(u32, u32, &'static [u32], &'static str)>;
        let cases: [(&str, &[&str], Expected); 17] = [
            ("", &[], Some((0, 0, &[0], "/root"))),
            ("root", &[], Some((0, 0, &[0], "/root"))),
            ("web", &[], Some((1000, 1001, &[1001, 33, 4], "/srv/web"))),
            ("1000", &[], Some((1000, 1001, &[1001, 33, 4], "/srv/web"))),
            ("web:www", &[], Some((1000, 33, &[33], "/srv/web"))),
            ("web:7", &[], Some((1000, 7, &[7], "/srv/web"))),
            ("web", &["www", "99"], Some((1000, 1001, &[1001, 33, 4, 99], "/srv/web"))),
            ("4242", &[], Some((4242, 0, &[0], "/"))),
            ("4242:33", &[], Some((4242, 33, &[33], "/"))),
            ("nohome", &[], Some((1002, 1002, &[1002], "/"))),
            // These names are not in the files.
            ("nobody", &[], None),
            ("web:nope", &[], None),
            ("web", &["nope"], None),
            // These IDs are out of range.
            ("2147483648", &[], None),
            ("4294967296", &[], None),
            ("-1", &[], None),
            ("huge", &[], None),
        ];
        for (user, additional, expected) in cases {
            let found = resolve_in(PASSWD, GROUP, user, additional);
            let expected = expected.map(|(uid, gid, groups, home)| User {
                uid,
                gid,
                groups: groups.to_vec(),
                home: home.to_owned(),
            });
            assert_eq!(found, expected, "{user} {additional:?}");
        }
    }

    #[test]
    fn numeric_users_work_without_passwd_file() {
        assert_eq!(resolve_in("", "", "5:6", &[]).unwrap().groups, [6]);
        assert_eq!(resolve_in("", "", "", &[]).unwrap().uid, 0);
        assert!(resolve_in("", "", "web", &[]).is_none());
    }

    #[test]
    fn overlong_lines_are_skipped() {
        let passwd = format!("x{}\nweb:x:5:6::/w:\n", ":".repeat(3 * LINE_BYTES_MAX));
        assert_eq!(resolve_in(&passwd, "", "web", &[]).unwrap().uid, 5);
    }
}
