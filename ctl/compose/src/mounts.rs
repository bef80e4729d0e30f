//! Volumes, bind mounts and tmpfs mounts of a service.

use std::collections::BTreeSet;

use types::container_spec::{BindRecursive, Mount, MountKind, Propagation, Relabel};
use yaml::Node;

use crate::fields::{Fields, Item};
use crate::user_path;

/// All mounts of a service. The source of a volume is its key in the top-level `volumes`.
pub(crate) fn mounts(fields: &mut Fields) -> Vec<Mount> {
    let mut items = fields.list("volumes");
    if fields.item.context.is_compose_stack() {
        drop_replaced(&mut items);
    }
    let mut mounts: Vec<Mount> = items.iter().filter_map(read_mount).collect();
    // Unlike `volumes`, the key `tmpfs` also accepts a single text.
    mounts.extend(fields.items_or_text("tmpfs").iter().filter_map(tmpfs_mount));
    mounts
}

/// Docker Compose keeps the last entry for each target, even within one file.
fn drop_replaced(items: &mut Vec<Item>) {
    let mut targets = BTreeSet::new();
    items.reverse();
    items.retain(|item| {
        let is_last = target(item.node).is_none_or(|path| targets.insert(path));
        if !is_last {
            item.warning("it has no effect, because a later entry has the same target");
        }
        is_last
    });
    items.reverse();
}

fn tmpfs_mount(item: &Item) -> Option<Mount> {
    let mount = item.parse(syntax::tmpfs::tmpfs)?;
    if item.context.follows_compose() {
        return Some(mount);
    }
    // `docker stack deploy` ignores the key `tmpfs`, so a stack warns whether it applies it or not.
    if let Some(option) = mount.tmpfs_options.first() {
        item.warn_ineffective(format!("it has no effect: services lack the option {option:?}"));
        return None;
    }
    item.warning(crate::unsupported::APPLIED_NOTE);
    Some(mount)
}

fn read_mount(item: &Item) -> Option<Mount> {
    let is_short_syntax = !item.is_map();
    let mut mount = if is_short_syntax { short_syntax(item)? } else { long_syntax(item)? };
    // The target is stored as text, and only parsed here to validate it.
    if let Err(error) = mount.target.value() {
        item.error(error);
    }
    if mount.kind == MountKind::Bind && is_short_syntax {
        // The short syntax creates a missing source, except under Docker's rules.
        mount.bind.create_mountpoint = item.context.follows_compose();
    }
    let propagates =
        !matches!(mount.bind.propagation, Propagation::Rprivate | Propagation::Private);
    if propagates && mount.kind == MountKind::Bind && !mount.source.starts_with('/') {
        item.warning("the propagation has no effect: use an absolute path of the node");
    }
    Some(mount)
}

/// Parses `[SOURCE:]TARGET[:OPTIONS]`. A source that is a path starts with `/`, `.` or `~`.
fn short_syntax(item: &Item) -> Option<Mount> {
    let text = &without_unknown_options(item, item.text()?);
    let Some((source, rest)) = text.split_once(':').filter(|(source, _)| is_path(source)) else {
        return item.ok_or_report(text, syntax::volume::volume(text));
    };
    if !rest.starts_with('/') {
        return if source.starts_with('/') {
            // `/data:ro` is a target with options, so it is parsed as written.
            item.parse(syntax::volume::volume)
        } else {
            item.ok_or_report(text, Err("the path in the container must be absolute"))
        };
    }
    // The parser only accepts absolute sources, so `/` stands in for the real one.
    let mount = item.ok_or_report(text, syntax::volume::volume(&format!("/:{rest}")))?;
    Some(Mount { source: host_path(item, source), ..mount })
}

/// Removes unknown options with a warning, because Docker ignores them too.
fn without_unknown_options(item: &Item, text: &str) -> String {
    let [source, target, options] = text.split(':').collect::<Vec<_>>()[..] else {
        return text.to_owned();
    };
    // An option is known if the parser accepts it for a sample volume or a sample bind mount.
    let is_known = |option: &&str| {
        let texts = ["name", "/path"].map(|source| format!("{source}:/path:{option}"));
        texts.iter().any(|text| syntax::volume::volume(text).is_ok())
    };
    let (known, unknown): (Vec<&str>, Vec<&str>) = options.split(',').partition(is_known);
    // A relative target is an error, which must quote the text as the user wrote it.
    if unknown.is_empty() || !target.starts_with('/') {
        return text.to_owned();
    }
    let names = unknown.join(",");
    item.warning(format_args!(
        "unknown option {names:?} has no effect: use ro, rw, nocopy, z, Z or a propagation"
    ));
    format!("{source}:{target}:{}", known.join(","))
}

fn is_path(source: &str) -> bool {
    source.starts_with(['/', '.', '~'])
}

/// The source of a bind mount. It is absolute, unless the path becomes a volume.
pub(crate) fn host_path(item: &Item, path: &str) -> String {
    let context = item.context;
    let absolute = item.resolve_path(path);
    if context.is_compose_stack() {
        if !path.starts_with('/') {
            return user_path::source(item, path);
        }
        if absolute.starts_with(&context.directory) && context.directory.parent().is_some() {
            item.warning(
                "an absolute path is on the node: start it with \"./\" to send your files",
            );
        }
    }
    absolute.to_string_lossy().into_owned()
}

fn long_syntax(item: &Item) -> Option<Mount> {
    let mut fields = item.fields()?;
    fields.report_if_missing("type");
    let kind = match fields.choice("type", &["volume", "bind", "tmpfs", "image"])? {
        "bind" => MountKind::Bind,
        "tmpfs" => MountKind::Tmpfs,
        "image" => MountKind::Image,
        _ => MountKind::Volume,
    };
    let source = fields.text("source");
    fields.report_if_missing("target");
    let mut mount = Mount {
        kind,
        target: fields.text("target").into(),
        read_only: fields.flag("read_only").unwrap_or_default(),
        ..Mount::default()
    };
    mount.source = match kind {
        MountKind::Bind if source.is_empty() => {
            item.error("a bind mount needs a source: a path of the host");
            source
        }
        MountKind::Bind => host_path(item, &source),
        MountKind::Volume | MountKind::Tmpfs | MountKind::Image => source,
    };
    // This key is accepted and ignored, because it only has an effect on macOS.
    fields.text("consistency");
    read_options(&mut fields, &mut mount);
    fields.report_unknown_keys();
    Some(mount)
}

/// Reads the section with the options of the mount's type, and reports those of other types.
fn read_options(fields: &mut Fields, mount: &mut Mount) {
    for (key, kind) in [
        ("bind", MountKind::Bind),
        ("volume", MountKind::Volume),
        ("tmpfs", MountKind::Tmpfs),
        ("image", MountKind::Image),
    ] {
        let Some(item) = fields.get(key) else { continue };
        if mount.kind != kind {
            let message = format!("it has no effect on a mount of the type {}", mount.kind);
            if item.context.is_compose_stack() {
                item.warn_ineffective(message);
            } else {
                item.error(message);
            }
            continue;
        }
        let Some(mut options) = item.fields() else { continue };
        match kind {
            MountKind::Bind => read_bind_options(&mut options, mount),
            MountKind::Volume => {
                mount.volume.no_copy = options.flag("nocopy").unwrap_or_default();
                mount.volume.subpath = options.text("subpath");
                mount.volume.labels = options.labels("labels");
            }
            MountKind::Tmpfs => {
                mount.tmpfs_size_bytes = options.bytes("size").unwrap_or_default();
                mount.tmpfs_mode =
                    options.get("mode").as_ref().and_then(file_mode).unwrap_or_default();
            }
            MountKind::Image => mount.image.subpath = options.text("subpath"),
        }
        options.report_unknown_keys();
    }
}

fn read_bind_options(options: &mut Fields, mount: &mut Mount) {
    let propagations = ["rprivate", "private", "rshared", "shared", "rslave", "slave"];
    // The variants with and without `r` have the same effect.
    mount.bind.propagation = match options.choice("propagation", &propagations) {
        Some("rshared" | "shared") => Propagation::Rshared,
        Some("rslave" | "slave") => Propagation::Rslave,
        _ => Propagation::Rprivate,
    };
    let recursions = ["enabled", "disabled", "writable", "readonly"];
    mount.bind.recursive = match options.choice("recursive", &recursions) {
        Some("disabled") => BindRecursive::Disabled,
        Some("writable") => BindRecursive::Writable,
        Some("readonly") => BindRecursive::Readonly,
        _ => BindRecursive::Enabled,
    };
    mount.bind.relabel = match options.choice("selinux", &["z", "Z"]) {
        Some("z") => Relabel::Shared,
        Some(_) => Relabel::Private,
        None => Relabel::None,
    };
    let default = options.item.context.follows_compose();
    mount.bind.create_mountpoint = options.flag("create_host_path").unwrap_or(default);
}

/// Reads a file mode. As in Docker, it is octal with a leading zero, and otherwise decimal.
pub(crate) fn file_mode(item: &Item) -> Option<u32> {
    let mode = item.parse(parse_mode)?;
    let text = item.text()?;
    if !text.starts_with('0') && text.bytes().all(|byte| matches!(byte, b'0'..=b'7')) {
        item.warning(format_args!(
            "as in Docker, this decimal number is the mode 0{mode:o}: write 0{text} if you mean \
             that mode"
        ));
    }
    Some(mode)
}

fn parse_mode(text: &str) -> Result<u32, &'static str> {
    let mode = match text.strip_prefix("0o").or_else(|| text.strip_prefix('0')) {
        Some("") => Ok(0),
        Some(digits) => u32::from_str_radix(digits, 8),
        None => text.parse(),
    };
    mode.map_err(|_| "it must be a file mode such as 0440")
}

/// The path in the container. When files are merged, a later mount replaces one with that path.
pub(crate) fn target(node: &Node) -> Option<String> {
    let target = match node.text() {
        // The source does not matter, and can have any form.
        Some(text) => match text.split(':').collect::<Vec<_>>()[..] {
            [target] => target,
            [target, options] if !options.starts_with('/') => target,
            [_, target, ..] => target,
            [] => return None,
        },
        None => node.get("target")?.text()?,
    };
    Some(types::container_spec::plain_path(target))
}

#[cfg(test)]
mod tests {
    use super::parse_mode;

    #[test]
    fn modes_are_octal_only_with_a_leading_zero() {
        for (text, expected) in [("0440", 0o440), ("0o440", 0o440), ("0", 0), ("288", 0o440)] {
            assert_eq!(parse_mode(text), Ok(expected), "{text}");
        }
        for text in ["0888", "rw", ""] {
            let problem = parse_mode(text).unwrap_err();
            assert!(problem.contains("such as 0440"), "{text}: {problem}");
        }
    }
}
