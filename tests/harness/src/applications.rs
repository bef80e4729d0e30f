//! Images of real applications, made of Debian packages.

use std::path::{Path, PathBuf};

use anyhow::Result;
use serde_json::{Value, json};

use crate::debian::Debian;
use crate::image::write_image;
use crate::layer::{Layer, LayerFiles};

/// Packages that PostgreSQL only needs to compile expensive queries. They are half of its image.
const JIT_PACKAGE_PREFIXES: &[&str] = &["libllvm", "libz3"];

/// The ID of the user `server` in [`PASSWD`].
pub(crate) const SERVER_UID: u64 = 999;

const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh
www-data:x:33:33:www-data:/var/www:/usr/sbin/nologin
server:x:999:999:server:/data:/usr/sbin/nologin
";

const GROUP: &str = "root:x:0:
www-data:x:33:
server:x:999:
";

/// As in the official image, options and a configuration file go to the server.
const REDIS_ENTRYPOINT: &str =
    r#"case $1 in -* | *.conf) set -- redis-server "$@" ;; esac; exec "$@""#;

/// An application with its own layer above the base layer.
struct Application {
    name: &'static str,
    packages: &'static [&'static str],
    /// Path and content of one additional file. `srv/README` is a placeholder where none is needed.
    file: (&'static str, &'static str),
    /// The `config` object of the image configuration.
    config: Value,
}

/// The applications, configured like the official images.
#[expect(clippy::too_many_lines, reason = "one table")]
fn applications() -> [Application; 11] {
    // These run a shell script, which is installed as `/start`. SIGKILL stops them at once.
    let with_script = |name, packages, script| Application {
        name,
        packages,
        file: ("start", script),
        config: json!({ "Cmd": ["/start"], "StopSignal": "SIGKILL" }),
    };
    [
        with_script(
            "dokuwiki",
            &["dokuwiki", "php-cgi"][..],
            include_str!("applications/dokuwiki.sh"),
        ),
        with_script(
            "tomcat",
            &["tomcat10", "tomcat10-admin"],
            include_str!("applications/tomcat.sh"),
        ),
        with_script("radicale", &["radicale"], include_str!("applications/radicale.sh")),
        Application {
            name: "nginx",
            packages: &["nginx"],
            file: ("etc/nginx/conf.d/default.conf", include_str!("applications/nginx.conf")),
            config: json!({
                "Cmd": ["nginx", "-g", "daemon off;"],
                "ExposedPorts": { "80/tcp": {} },
                "StopSignal": "SIGQUIT",
            }),
        },
        Application {
            name: "redis",
            packages: &["redis-server"],
            file: ("etc/redis.conf", "protected-mode no\n"),
            config: json!({
                "User": "server",
                "WorkingDir": "/data",
                "Volumes": { "/data": {} },
                "Entrypoint": ["sh", "-c", REDIS_ENTRYPOINT, "entrypoint"],
                "Cmd": ["/etc/redis.conf"],
            }),
        },
        Application {
            name: "postgres",
            packages: &["postgresql"],
            file: ("usr/bin/docker-entrypoint.sh", include_str!("applications/postgres.sh")),
            config: json!({
                "User": "server",
                "Env": ["PGDATA=/data/postgres"],
                "Entrypoint": ["docker-entrypoint.sh"],
                "Cmd": [
                    "postgres", "--listen_addresses=*", "--unix_socket_directories=", "--jit=off",
                ],
                "StopSignal": "SIGINT",
            }),
        },
        Application {
            name: "visits",
            packages: &["python3-flask", "python3-psycopg2", "python3-redis"],
            file: ("srv/visits.py", include_str!("applications/visits.py")),
            config: json!({
                "User": "999:999", // The user and group `server`, in numeric form.
                "WorkingDir": "/srv",
                "Env": ["FLASK_APP=visits"],
                "Cmd": ["python3", "-m", "flask", "run", "--host=0.0.0.0", "--port=8000"],
                // As the init process, Python ignores SIGTERM.
                "StopSignal": "SIGINT",
            }),
        },
        Application {
            name: "registry",
            packages: &["docker-registry"],
            file: ("srv/README", ""),
            config: json!({ "Entrypoint": ["docker-registry"] }),
        },
        Application {
            name: "python",
            packages: &["python3"],
            file: ("srv/README", ""),
            config: json!({ "Cmd": ["python3"] }),
        },
        Application {
            name: "prometheus",
            packages: &["prometheus"],
            file: ("etc/prometheus/prometheus.yml", ""), // Prometheus needs the file to start.
            config: json!({
                "User": "server",
                "WorkingDir": "/data",
                "Entrypoint": [
                    "prometheus",
                    "--config.file=/etc/prometheus/prometheus.yml",
                    "--storage.tsdb.path=/data/prometheus",
                ],
            }),
        },
        Application {
            name: "node-exporter",
            packages: &["prometheus-node-exporter"],
            file: ("srv/README", ""),
            config: json!({
                "User": "server",
                "Entrypoint": ["prometheus-node-exporter"],
            }),
        },
    ]
}

/// Calls `fetch` with the package cache in `cargo_tmpdir`, which Cargo keeps between runs. If that
/// fails, returns `None` and prints why the test is skipped.
pub fn download<T>(cargo_tmpdir: &Path, fetch: impl FnOnce(&Debian) -> Result<T>) -> Option<T> {
    let dir = cargo_tmpdir.join("debian");
    Debian::open(&dir).and_then(|debian| fetch(&debian)).inspect_err(report_failed_download).ok()
}

pub(crate) fn report_failed_download(error: &anyhow::Error) {
    // The last line of apt-get is the summary.
    let message = format!("{error:#}");
    let reason = message.lines().last().unwrap_or_default();
    test_machine::missing(&format!("cannot download Debian packages: {reason}"));
}

/// The downloaded package files of the base layer, and those of each application.
pub struct Packages {
    base: Vec<PathBuf>,
    applications: Vec<(Application, Vec<PathBuf>)>,
}

impl Packages {
    /// Downloads the packages of these applications, or takes them from an earlier run.
    pub fn download(debian: &Debian, names: &[&str]) -> Result<Self> {
        let with_packages = |application: Application| {
            let packages = needed_packages(debian, application.packages)?;
            Ok((application, packages))
        };
        Ok(Self {
            base: debian.base()?,
            applications: applications()
                .into_iter()
                .filter(|application| names.contains(&application.name))
                .map(with_packages)
                .collect::<Result<_>>()?,
        })
    }

    /// Writes an archive with the image `NAME:1` for each application to `dir`. Returns pairs of
    /// the name and the path of the archive.
    pub fn write_images(&self, dir: &Path) -> Result<Vec<(&'static str, PathBuf)>> {
        let base_layer = base(&self.base)?;
        let write = |(application, packages): &(Application, Vec<PathBuf>)| {
            let mut files = LayerFiles::default();
            for package in packages {
                files.add_package(package)?;
            }
            let (path, content) = application.file;
            files.add_file(path, 0o755, content.as_bytes())?; // Some of these files are scripts.
            let name = application.name;
            let archive = dir.join(format!("{name}.tar"));
            let layers = [&base_layer, &files.finish()?];
            write_image(&format!("{name}:1"), &application.config, &layers, &archive)?;
            Ok((name, archive))
        };
        self.applications.iter().map(write).collect()
    }
}

/// Like [`Debian::packages`], without the large packages that no test uses.
pub fn needed_packages(debian: &Debian, names: &[&str]) -> Result<Vec<PathBuf>> {
    let mut packages = debian.packages(names)?;
    packages.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        !JIT_PACKAGE_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    });
    Ok(packages)
}

/// The lowest layer of all images, from [`Debian::base`].
pub fn base(packages: &[PathBuf]) -> Result<Layer> {
    let mut files = LayerFiles::default();
    files.add_merged_usr_links()?;
    for package in packages {
        files.add_package(package)?;
    }
    files.add_file("etc/passwd", 0o644, PASSWD.as_bytes())?;
    files.add_file("etc/group", 0o644, GROUP.as_bytes())?;
    files.add_dir("data", 0o700, SERVER_UID)?;
    files.finish()
}
