//! Derives the runtime's spec for the container of a plugin.

use std::borrow::Cow;
use std::path::PathBuf;

use docker_wire::plugin::Mount;
use runtime::RuntimeSpec;
use runtime::spec::{
    DeviceKind, DeviceRule, LogOptions, MountSource, Namespace, Propagation, Relabel, RuntimeMount,
    Seccomp,
};

use crate::record::{Directories, Record};

/// The directory in which plugins create their sockets.
const SOCKETS: &str = "/run/docker/plugins";
/// Size of each of the two files with the latest output.
const LOG_FILE_BYTES_MAX: u64 = 1 << 20;

/// The spec of a plugin's container, without its device files, which the caller adds.
pub(crate) fn plan(record: &Record, dirs: &Directories, hostname: String) -> RuntimeSpec {
    let plugin = &record.plugin;
    let config = &plugin.config;
    let settings = &plugin.settings;
    let namespace = |is_host| if is_host { Namespace::Host } else { Namespace::Own };
    let plugin_dir = dirs.plugin_dir(&plugin.id);
    let mut spec = RuntimeSpec {
        layers: record.layers.iter().map(|name| plugin_dir.join(name)).collect(),
        args: [&config.entrypoint[..], &settings.args].concat(),
        env: settings.env.clone(),
        cwd: config.work_dir.clone(),
        // Plugins identify their node by the hostname.
        hostname,
        // A plugin can keep state in its files, so they must survive a crash of the machine.
        keeps_files: true,
        mounts: settings.mounts.iter().filter_map(convert_mount).collect(),
        network: namespace(config.has_host_network()),
        pid: namespace(config.pid_host),
        ipc: namespace(config.ipc_host),
        log: LogOptions {
            file_bytes_max: LOG_FILE_BYTES_MAX,
            files_max: 2,
            ..LogOptions::default()
        },
        ..RuntimeSpec::default()
    };
    // The plugin mounts its volumes in `propagated_mount`, from where they must reach the node.
    for (target, path, propagation) in [
        (&*config.propagated_mount, dirs.mounts(&plugin.id), Propagation::Shared),
        (SOCKETS, dirs.sockets(&plugin.id), Propagation::Private),
    ] {
        let recursive = true;
        spec.mounts.push(RuntimeMount {
            target: target.to_owned(),
            source: bind(path, propagation, recursive),
            readonly: false,
        });
    }
    if !config.linux.capabilities.is_empty() {
        spec.capabilities.add.clone_from(&config.linux.capabilities);
        // As in Docker, AppArmor and seccomp are off: they would deny mounts, and the keyring
        // calls that some file systems need.
        spec.without_apparmor = true;
        spec.seccomp = Seccomp::Unconfined;
    }
    if config.linux.allow_all_devices {
        let rules = [DeviceKind::Character, DeviceKind::Block].map(|kind| DeviceRule {
            kind,
            major: None,
            minor: None,
            access: Cow::Borrowed("rwm"),
        });
        spec.resources.devices.extend(rules);
    }
    spec
}

/// Converts a mount with OCI options; `None` for an optional mount whose source is not set.
fn convert_mount(mount: &Mount) -> Option<RuntimeMount> {
    let has_any =
        |names: &[&str]| mount.options.iter().any(|option| names.contains(&option.as_str()));
    let given = mount.source.as_ref()?;
    let source = if mount.kind == "bind" || has_any(&["bind", "rbind"]) {
        if given.is_empty() {
            return None;
        }
        let propagation = if has_any(&["shared", "rshared"]) {
            Propagation::Shared
        } else if has_any(&["slave", "rslave"]) {
            Propagation::Slave
        } else {
            Propagation::Private
        };
        let recursive = has_any(&["rbind"]);
        bind(given.into(), propagation, recursive)
    } else {
        let mut options = mount.options.clone();
        // A file system would reject these flags. The runtime sets them, and is passed `ro` below.
        let mount_flags = ["ro", "rw", "nosuid", "nodev", "exec"];
        options.retain(|option| !mount_flags.contains(&option.as_str()));
        MountSource::Filesystem { fs_type: mount.kind.clone(), source: given.clone(), options }
    };
    Some(RuntimeMount { target: mount.destination.clone(), source, readonly: has_any(&["ro"]) })
}

fn bind(path: PathBuf, propagation: Propagation, recursive: bool) -> MountSource {
    MountSource::Bind {
        path,
        propagation,
        recursive,
        writable_below: false,
        relabel: Relabel::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plugin_is_confined_unless_it_has_privileges() {
        let dirs = Directories::open("/plugins-of-a-test".as_ref(), "/run".into()).unwrap();
        let mut record = Record::default();
        let spec = plan(&record, &dirs, String::new());
        assert_eq!([&spec.network, &spec.pid, &spec.ipc], [&Namespace::Own; 3]);
        assert!(spec.seccomp == Seccomp::Default);
        assert!(!spec.without_apparmor);
        assert!(spec.resources.devices.is_empty());
        assert!(spec.capabilities.add.is_empty());
        let config = &mut record.plugin.config;
        config.pid_host = true;
        config.linux.allow_all_devices = true;
        config.linux.capabilities = vec!["CAP_SYS_ADMIN".to_owned()];
        let spec = plan(&record, &dirs, String::new());
        assert_eq!(spec.pid, Namespace::Host);
        assert!(spec.without_apparmor);
        assert_eq!(spec.resources.devices.len(), 2, "all character and all block devices");
    }

    #[test]
    fn options_of_mounts_are_converted() {
        let convert = |source: &str, options: &str| {
            let converted = convert_mount(&Mount {
                source: Some(source.to_owned()),
                options: options.split(',').map(str::to_owned).collect(),
                ..Mount::default()
            });
            converted.map(|mount| (mount.source, mount.readonly))
        };
        for (options, propagation, recursive, readonly) in [
            ("rbind,rshared", Propagation::Shared, true, false),
            ("bind,ro", Propagation::Private, false, true),
        ] {
            let source = bind("/a".into(), propagation, recursive);
            assert_eq!(convert("/a", options), Some((source, readonly)));
        }
        assert_eq!(convert("", "rbind"), None, "a bind mount without a source is omitted");
    }
}
