//! Resolves the user of a container with the image's `/etc/passwd` and `/etc/group`.
//!
//! These files are untrusted: they are read with limits, and a numeric user or group is an ID,
//! never a name (CVE-2024-40635, CVE-2026-46680, CVE-2026-47262).

use std::io::{BufRead, BufReader, Read};
use std::ops::ControlFlow;

use crate::container_root::ContainerRoot;
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::spec::RuntimeSpec;

/// Highest user or group ID, as in Docker; higher ones become negative in some programs.
pub(crate) const ID_MAX: u32 = i32::MAX as u32;
/// Maximum size of a file in bytes.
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

/// Opens a file of the image by its path; `None` if it does not exist.
pub(crate) type Open<'a> = &'a dyn Fn(&str) -> Result<Option<Box<dyn Read>>>;

/// Returns the user of a specification.
pub(crate) fn find(root: &ContainerRoot, spec: &RuntimeSpec) -> Result<User> {
    let open = |path: &str| -> Result<Option<Box<dyn Read>>> {
        let file = root.open_file(Step::User, path)?;
        Ok(file.map(|file| Box::new(file) as Box<dyn Read>))
    };
    resolve(&spec.user, &spec.additional_groups, &open)
}

/// Resolves `user[:group]` and supplementary groups.
pub(crate) fn resolve(text: &str, additional: &[String], open: Open<'_>) -> Result<User> {
    let (user_part, group_part) = match text.split_once(':') {
        Some((user, group)) => (user, Some(group)),
        None => (text, None),
    };
    let user_key = if user_part.is_empty() { "0" } else { user_part };
    let numeric_uid = parse_id(user_key)?;
    let mut entry = None;
    each_line(open, "/etc/passwd", |line| {
        // A line is `name:password:UID:GID:comment:home:shell`.
        let fields: Vec<&str> = line.split(':').collect();
        if let [name, _, uid, gid, _, home, ..] = fields.as_slice()
            && let (Ok(uid), Ok(gid)) = (uid.parse::<u32>(), gid.parse::<u32>())
            && uid <= ID_MAX
            && gid <= ID_MAX
            && numeric_uid.map_or(*name == user_key, |numeric_uid| numeric_uid == uid)
        {
            entry = Some(((*name).to_owned(), uid, gid, (*home).to_owned()));
        }
        if entry.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    let (name, uid, gid, home) = match (entry, numeric_uid) {
        (Some(entry), _) => entry,
        // As in Docker, a numeric user needs no entry, and then has the group 0.
        (None, Some(uid)) => (String::new(), uid, 0, String::new()),
        (None, None) => {
            return Err(RuntimeError::refuse(
                Step::User,
                user_key,
                "the image's /etc/passwd has no such user",
            ));
        }
    };
    let home = if home.starts_with('/') { home } else { String::from("/") };
    let explicit_group = group_part.filter(|group| !group.is_empty());
    let requested_groups: Vec<&str> =
        explicit_group.into_iter().chain(additional.iter().map(String::as_str)).collect();
    // With an explicit group, Docker ignores the user's group memberships.
    let member = explicit_group.is_none().then_some(name.as_str());
    let (requested_gids, member_of) = find_groups(&requested_groups, member, open)?;
    let gid = if explicit_group.is_some() { requested_gids[0] } else { gid };
    let mut groups = vec![gid];
    groups.extend(member_of);
    groups.extend(requested_gids);
    dedup(&mut groups);
    if groups.len() > GROUPS_MAX {
        return Err(RuntimeError::refuse(Step::User, user_key, "it is in too many groups"));
    }
    Ok(User { uid, gid, groups, home })
}

/// Returns the IDs of the groups `names`, in order, and the IDs of all groups that list the user
/// `member` in `/etc/group`.
fn find_groups(
    names: &[&str],
    member: Option<&str>,
    open: Open<'_>,
) -> Result<(Vec<u32>, Vec<u32>)> {
    // A number is its own ID. A name has `None` until its line is found.
    let mut ids = Vec::with_capacity(names.len());
    for name in names {
        ids.push(parse_id(name)?);
    }
    let mut member_of = Vec::new();
    each_line(open, "/etc/group", |line| {
        // A line is `name:password:GID:members`.
        let mut fields = line.split(':');
        if let (Some(name), Some(id), Some(members)) = (fields.next(), fields.nth(1), fields.next())
            && let Ok(id) = id.parse::<u32>()
            && id <= ID_MAX
        {
            for (wanted, found) in names.iter().zip(&mut ids) {
                if found.is_none() && *wanted == name {
                    *found = Some(id);
                }
            }
            let is_member =
                |member: &str| !member.is_empty() && members.split(',').any(|name| name == member);
            if member.is_some_and(is_member) && member_of.len() <= GROUPS_MAX {
                member_of.push(id);
            }
        }
        ControlFlow::Continue(())
    })?;
    let missing = |name: &str| {
        RuntimeError::refuse(
            Step::User,
            format!("group {name}"),
            "the image's /etc/group has no such group",
        )
    };
    let found: Result<Vec<u32>> =
        names.iter().zip(ids).map(|(name, id)| id.ok_or_else(|| missing(name))).collect();
    Ok((found?, member_of))
}

/// Parses a numeric ID and checks its range. Returns `None` if the text is a name.
fn parse_id(text: &str) -> Result<Option<u32>> {
    if text.is_empty() {
        return Err(RuntimeError::refuse(Step::User, "\"\"", "an empty name"));
    }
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

/// Calls `each` for the lines of a file until it breaks. Skips comments and overlong lines.
fn each_line(
    open: Open<'_>,
    path: &str,
    mut each: impl FnMut(&str) -> ControlFlow<()>,
) -> Result<()> {
    let Some(file) = open(path)? else { return Ok(()) };
    let mut reader = BufReader::with_capacity(4096, file.take(FILE_BYTES_MAX));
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
        if !text.starts_with('#') && each(text).is_break() {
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
    fn users_and_groups() {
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
            ("nobody", &[], None),
            ("web:nope", &[], None),
            ("web", &["nope"], None),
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
