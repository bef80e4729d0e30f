//! `--volume`, and the keys of `--mount` for volumes and images, as in Docker.

use types::Labels;
use types::container_spec::{Mount, MountKind};

use super::mount::{boolean_option, resolved_source};

/// Parses `[SOURCE:]TARGET[:OPTIONS]`. A source that is a path is a bind mount, and `./x` is made
/// absolute. Without a source, the volume is anonymous, and its `source` is empty.
pub fn volume(text: &str) -> Result<Mount, String> {
    let parts: Vec<&str> = text.split(':').collect();
    let (source, target, options) = match parts[..] {
        ["", _] | ["", _, _] => {
            return Err("the source is empty: use [SOURCE:]TARGET[:OPTIONS]".to_owned());
        }
        [target] => ("", target, ""),
        // `/data:ro` has no source, but `/srv:/data` has.
        [target, options] if target.starts_with('/') && !options.starts_with('/') => {
            ("", target, options)
        }
        [source, target] => (source, target, ""),
        [source, target, options] => (source, target, options),
        _ => return Err("it must be [SOURCE:]TARGET[:OPTIONS]".to_owned()),
    };
    if !target.starts_with('/') {
        return Err(format!("the target {target:?} must be an absolute path"));
    }
    let source = resolved_source(source);
    let kind = if source.starts_with('/') { MountKind::Bind } else { MountKind::Volume };
    // The options are translated to the keys of `--mount` and parsed by `mount`. The target `/` is
    // a placeholder, because the real paths can contain commas.
    let mut keys = vec![format!("type={kind},target=/")];
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option {
            "ro" => keys.push("readonly".to_owned()),
            "nocopy" => keys.push("volume-nocopy".to_owned()),
            "z" if kind == MountKind::Bind => keys.push("relabel=shared".to_owned()),
            "Z" if kind == MountKind::Bind => keys.push("relabel=private".to_owned()),
            // `rw` is the default. A volume needs no relabeling, because all containers can access
            // it. The other options have no effect on Linux.
            "rw" | "z" | "Z" | "cached" | "delegated" | "consistent" => {}
            "private" | "rprivate" | "shared" | "rshared" | "slave" | "rslave" => {
                keys.push(format!("bind-propagation={option}"));
            }
            _ => {
                return Err(format!(
                    "unknown option {option:?}: valid options are ro, rw, nocopy, z, Z and \
                     propagations such as rslave"
                ));
            }
        }
    }
    Ok(Mount { source, target: target.into(), ..super::mount::mount(&keys.join(","))? })
}

/// Applies a key of `--mount` for volumes or images. Returns the type of mount that it belongs to;
/// `None` for other keys.
pub(super) fn set_option(
    mount: &mut Mount,
    key: &str,
    value: Option<&str>,
) -> Result<Option<MountKind>, String> {
    let volume = &mut mount.volume;
    match (key, value) {
        ("volume-nocopy", value) => volume.no_copy = boolean_option(key, value)?,
        ("volume-subpath", Some(value)) => value.clone_into(&mut volume.subpath),
        ("volume-driver", Some(value)) => value.clone_into(&mut volume.driver_config.name),
        ("volume-label", Some(value)) => insert_pair(&mut volume.labels, key, value)?,
        ("volume-opt", Some(value)) => insert_pair(&mut volume.driver_config.options, key, value)?,
        ("image-subpath", Some(value)) => {
            value.clone_into(&mut mount.image.subpath);
            return Ok(Some(MountKind::Image));
        }
        _ => return Ok(None),
    }
    Ok(Some(MountKind::Volume))
}

fn insert_pair(pairs: &mut Labels, mount_key: &str, pair: &str) -> Result<(), String> {
    let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
    if name.is_empty() {
        return Err(format!("invalid value for {mount_key}: it must be NAME=VALUE"));
    }
    pairs.insert(name.to_owned(), value.to_owned());
    Ok(())
}

#[cfg(test)]
mod tests {
    use types::container_spec::{BindOptions, Relabel};
    use types::volume::{DriverConfig, VolumeOptions};

    use super::*;
    use crate::mount::mount;

    fn writable(kind: MountKind, source: &str) -> Mount {
        Mount { kind, source: source.to_owned(), target: "/data".into(), ..Mount::default() }
    }

    fn read_only(kind: MountKind, source: &str) -> Mount {
        Mount { read_only: true, ..writable(kind, source) }
    }

    #[test]
    fn volumes_have_docker_syntax() {
        let absolute_x = std::env::current_dir().unwrap().join("x");
        for (text, expected) in [
            ("/data", writable(MountKind::Volume, "")),
            ("/data:ro", read_only(MountKind::Volume, "")),
            ("db:/data", writable(MountKind::Volume, "db")),
            ("db:/data:ro,z", read_only(MountKind::Volume, "db")),
            (
                "/srv:/data:ro,Z",
                Mount {
                    bind: BindOptions { relabel: Relabel::Private, ..BindOptions::default() },
                    ..read_only(MountKind::Bind, "/srv")
                },
            ),
            ("/srv:/data:rprivate", writable(MountKind::Bind, "/srv")),
            ("./x:/data", writable(MountKind::Bind, absolute_x.to_str().unwrap())),
        ] {
            assert_eq!(volume(text), Ok(expected), "{text}");
        }
        assert!(volume("db:/data:nocopy").unwrap().volume.no_copy);
    }

    #[test]
    fn invalid_volumes_are_rejected() {
        for (text, message_part) in [
            ("", "must be an absolute path"),
            ("data", "must be an absolute path"),
            ("db:data", "must be an absolute path"),
            (":/data", "the source is empty"),
            ("a:/b:ro:x", "it must be [SOURCE:]TARGET"),
            ("db:/data:fast", "unknown option \"fast\""),
            ("/srv:/data:nocopy", "cannot mix option volume-nocopy"),
        ] {
            let problem = volume(text).unwrap_err();
            assert!(problem.contains(message_part), "{text}: {problem}");
        }
    }

    #[test]
    fn mounts_have_all_keys_for_volumes() {
        let text = "source=db,target=/data,volume-nocopy,volume-subpath=a/b,volume-driver=local,\
                    volume-label=team=x,volume-opt=type=nfs,volume-opt=device=:/srv,\
                    \"volume-opt=o=addr=10.0.0.1,rw\"";
        let pair = |(key, value): (&str, &str)| (key.to_owned(), value.to_owned());
        let options = [("type", "nfs"), ("device", ":/srv"), ("o", "addr=10.0.0.1,rw")];
        let expected = VolumeOptions {
            no_copy: true,
            labels: [pair(("team", "x"))].into(),
            driver_config: DriverConfig {
                name: "local".to_owned(),
                options: options.map(pair).into(),
            },
            subpath: "a/b".to_owned(),
        };
        let parsed = mount(text).unwrap();
        assert_eq!(parsed, Mount { volume: expected, ..writable(MountKind::Volume, "db") });
        let image = mount("type=image,source=web:1,target=/data,image-subpath=srv").unwrap();
        assert_eq!(image.image.subpath, "srv");
    }

    #[test]
    fn invalid_keys_are_rejected() {
        for (text, message_part) in [
            ("target=/a,volume-label==x", "it must be NAME=VALUE"),
            ("target=/a,volume-subpath", "must be a key=value pair"),
            ("target=/a,image-subpath=x", "cannot mix option image-subpath"),
            ("target=/a,tmpfs-size=1m", "cannot mix option tmpfs-size"),
        ] {
            let problem = mount(text).unwrap_err();
            assert!(problem.contains(message_part), "{text}: {problem}");
        }
    }
}
