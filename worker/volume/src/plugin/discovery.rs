//! Finds the plugins that are installed on the machine, and the volumes that Docker or other nodes
//! have created in a plugin.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use types::Labels;
use types::volume::is_valid_volume_name;

use super::{Plugin, PluginOptions, Plugins, lenient};
use crate::Error;

/// Time limit for querying a plugin's volumes. Short, because each new local volume waits for it.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

impl Plugins {
    /// The enabled plugins that run in containers (`managed`), and those installed on the machine.
    pub(crate) fn names(&self) -> Vec<String> {
        let mut names = self.managed.enabled_names();
        names.extend(installed_names(&self.options));
        names
    }

    /// The first plugin that has a volume with this name. Fails if none is known to have it, but
    /// one has not answered.
    pub(crate) async fn driver_of(&self, name: &str) -> Result<Option<String>, Error> {
        let has_volume = |driver: String| async move {
            let plugin = self.plugin(&driver, "find a volume").await?;
            // A plugin answers with an error both if it lacks the volume and if its storage fails.
            Ok(plugin.has_volume(name, SEARCH_TIMEOUT).await?
                || plugin.volumes().await?.iter().any(|listed| listed == name))
        };
        let mut result = Ok(None);
        for (driver, answer) in self.request_all(has_volume).await {
            match answer {
                Ok(true) => return Ok(Some(driver)),
                Ok(false) => {}
                Err(error) => {
                    let volume = name.to_owned();
                    result = Err(Error::Undetermined { volume, driver, source: Box::new(error) });
                }
            }
        }
        result
    }

    /// The names of the volumes of each plugin. As in Docker, a plugin that fails is left out.
    pub(crate) async fn volumes(&self) -> Vec<(String, Vec<String>)> {
        let list = |driver: String| async move {
            self.plugin(&driver, "list its volumes").await?.volumes().await
        };
        let mut lists = vec![];
        for (driver, answer) in self.request_all(list).await {
            match answer {
                Ok(names) => lists.push((driver, names)),
                Err(error) => tracing::debug!(%error, "skipped the volumes of a plugin"),
            }
        }
        lists
    }

    /// Sends a request to all plugins at once, and returns the results by name.
    async fn request_all<T, F>(&self, request: impl Fn(String) -> F) -> Vec<(String, F::Output)>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let drivers = self.names();
        let results = join_all(drivers.clone().into_iter().map(request)).await;
        drivers.into_iter().zip(results).collect()
    }
}

impl Plugin<'_> {
    async fn volumes(&self) -> Result<Vec<String>, Error> {
        let empty_object = Labels::new();
        let response = self.call("VolumeDriver.List", &empty_object, SEARCH_TIMEOUT).await?;
        let names = response.volumes.into_iter().map(|volume| volume.name);
        Ok(names.filter(|name| is_valid_volume_name(name)).collect())
    }
}

/// The names of all plugins of the machine, including those that are not volume drivers. Most of
/// the directories usually do not exist. An entry without an extension is a plugin's directory.
fn installed_names(options: &PluginOptions) -> BTreeSet<String> {
    let dirs = options.spec_dirs.iter().chain([&options.dir]);
    let entries = dirs.filter_map(|dir| std::fs::read_dir(dir).ok()).flatten();
    let names = entries.filter_map(|entry| {
        let file = entry.ok()?.file_name().into_string().ok()?;
        let name = [".sock", ".spec", ".json"].iter().find_map(|end| file.strip_suffix(end));
        Some(name.unwrap_or(&file).to_owned())
    });
    // The names of installed plugins follow the same rules as those of volumes.
    names.filter(|name| is_valid_volume_name(name) && socket(options, name).is_ok()).collect()
}

/// The socket of a plugin of the machine. The error says why there is none.
pub(super) fn socket(options: &PluginOptions, name: &str) -> Result<PathBuf, String> {
    let candidates = |dir: &Path, extension| {
        let file = format!("{name}.{extension}");
        [dir.join(&file), dir.join(name).join(file)]
    };
    let [usual, nested] = candidates(&options.dir, "sock");
    if let Some(found) = [&usual, &nested].into_iter().find(|path| path.exists()) {
        return Ok(found.clone());
    }
    let mut specs = options
        .spec_dirs
        .iter()
        .flat_map(|dir| [candidates(dir, "spec"), candidates(dir, "json")])
        .flatten();
    let spec_path = specs
        .find(|path| path.is_file())
        .ok_or_else(|| format!("it is not installed: no {}", usual.display()))?;
    std::fs::File::open(&spec_path)
        .and_then(types::text_file::read)
        .map_err(|error| error.to_string())
        .and_then(|spec| socket_in(&spec))
        .map_err(|problem| format!("{}: {problem}", spec_path.display()))
}

/// The socket that a spec file names: the file is a URL, or a JSON object with the URL as `Addr`.
fn socket_in(spec: &str) -> Result<PathBuf, String> {
    // `lenient` converts the keys to lower case. A plain URL is not JSON, and gives `null`.
    let json = serde_json::from_str(spec).map(lenient).unwrap_or_default();
    let url = json["addr"].as_str().unwrap_or(spec).trim();
    let path = url.strip_prefix("unix://").map(PathBuf::from);
    path.ok_or_else(|| format!("{url:?} is not supported: use unix://PATH"))
}
