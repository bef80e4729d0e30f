//! `swarmctl system prune`

use std::collections::BTreeSet;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::node::NodeFlag;
use ctl_client::flags::prune::{PruneFlags, help, print_deleted, print_reclaimed};
use ctl_client::output;
use ctl_client::output::human;
use ctl_local::volume::{filter_properties, prunable_names};
use proto::builds;
use proto::daemon::{
    ImageSummary, ListImagesRequest, ListVolumesRequest, PruneImagesRequest, PruneImagesResponse,
    PruneVolumesRequest, Volume,
};
use proto::local::{
    Container, ListNetworksRequest, ListRequest, LocalNetwork, PruneNetworksRequest, PruneRequest,
    State,
};
use selection::prune::{KEYS, Selection};
use types::Timestamp;
use types::id::short_id;

/// Maximum number of names of each kind that the confirmation prompt lists.
const NAMES_MAX: usize = 20;

/// Remove unused data
#[derive(Args, Debug, Default)]
#[command(mut_args(help("label, label! or until")))]
#[command(after_help = "Examples:
  swarmctl system prune
  swarmctl system prune --all --force --filter until=240h
  swarmctl system prune --volumes")]
pub(crate) struct Prune {
    /// Remove all images that no task uses, not just those without a name
    #[arg(short, long)]
    all: bool,
    /// Also remove local volumes that no task uses; with --all including those with a name
    #[arg(long, conflicts_with = "filters")]
    volumes: bool,
    // `docker system prune` passes this flag when this program runs under the name `docker`.
    /// Keep volumes with a name, as Docker does
    #[arg(long, hide = true)]
    keep_named_volumes: bool,
    #[command(flatten)]
    flags: PruneFlags,
    #[command(flatten)]
    node: NodeFlag,
}

impl Prune {
    fn includes_named_volumes(&self) -> bool {
        self.all && !self.keep_named_volumes
    }

    /// The build cache has no labels that a filter could select, so any filter excludes it.
    fn includes_build_cache(&self) -> bool {
        self.flags.filters.is_empty()
    }

    pub(super) async fn run(self, host: &Host) -> Result<(), Error> {
        let selection = Selection::new(self.flags.filters(KEYS)?, Timestamp::now())?;
        let connection = self.node.connect(host).await?;
        if !self.flags.force {
            let objects = Objects::fetch(&connection).await?;
            let unused = Unused::select(&self, &selection, &objects);
            let Some(text) = unused.describe(self.node.key()) else { return print_reclaimed(0) };
            output::note_text(text);
            let warning = if self.volumes {
                "Only volumes can be restored."
            } else {
                "This cannot be undone."
            };
            if !output::confirm(warning).await? {
                return Ok(());
            }
        }
        // Containers are removed first, because they use images and volumes.
        let filters = self.flags.texts();
        let request = PruneRequest { filters: filters.clone() };
        let containers = connection.local_containers()?.prune(request).await?;
        print_deleted("Containers", &containers.ids)?;
        let mut reclaimed_bytes = containers.reclaimed_bytes;
        let networks = connection.local_networks()?.prune(PruneNetworksRequest { filters }).await?;
        print_deleted("Networks", &networks.names)?;
        if self.volumes {
            let with_named = self.includes_named_volumes();
            let names = prunable_names(&connection, with_named, selection.filters()).await?;
            let volumes = connection.volumes()?.prune(PruneVolumesRequest { names }).await?;
            print_deleted("Volumes", &volumes.removed)?;
            ctl_local::volume::trash::note_removed(volumes.disposals);
            reclaimed_bytes += volumes.reclaimed_bytes;
        }
        // The build cache is removed before the images, because it keeps their layers.
        if self.includes_build_cache() {
            let cache = connection.build_cache()?.prune(builds::PruneRequest::default()).await?;
            reclaimed_bytes += cache.reclaimed_bytes;
        }
        let images = self.prune_images(&connection, &selection).await?;
        print_deleted("Images", &[images.untagged, images.deleted].concat())?;
        print_reclaimed(reclaimed_bytes + images.reclaimed_bytes)
    }

    async fn prune_images(
        &self,
        connection: &Connection,
        selection: &Selection<'_>,
    ) -> Result<PruneImagesResponse, Error> {
        let client = connection.images()?;
        let mut ids = vec![];
        if !self.flags.filters.is_empty() {
            let mut images = client.list(ListImagesRequest {}).await?.images;
            images.retain(|image| selection.matches(&image.labels, Timestamp(image.created)));
            if images.is_empty() {
                return Ok(PruneImagesResponse::default());
            }
            ids = images.into_iter().map(|image| image.id).collect();
        }
        Ok(client.prune(PruneImagesRequest { all: self.all, ids }).await?)
    }
}

/// Everything that will be removed, as the confirmation prompt shows it.
#[derive(Debug, PartialEq, Eq)]
struct Unused {
    containers: Vec<String>,
    networks: Vec<String>,
    images: Vec<String>,
    volumes: Vec<String>,
    /// The size of the build cache, if it will be removed.
    cache_size: Option<String>,
}

#[derive(Default)]
struct Objects {
    containers: Vec<Container>,
    networks: Vec<LocalNetwork>,
    images: Vec<ImageSummary>,
    volumes: Vec<Volume>,
    cache: builds::GetUsageResponse,
}

impl Objects {
    async fn fetch(connection: &Connection) -> Result<Self, Error> {
        let request = ListRequest { all: true, ..ListRequest::default() };
        Ok(Self {
            containers: connection.local_containers()?.list(request).await?.containers,
            networks: connection.local_networks()?.list(ListNetworksRequest {}).await?.networks,
            images: connection.images()?.list(ListImagesRequest {}).await?.images,
            volumes: connection.volumes()?.list(ListVolumesRequest::default()).await?.volumes,
            cache: connection.build_cache()?.get_usage(builds::GetUsageRequest {}).await?,
        })
    }
}

impl Unused {
    fn select(command: &Prune, selection: &Selection<'_>, objects: &Objects) -> Self {
        let is_pruned = |container: &&Container| {
            !container.is_task
                && matches!(container.state(), State::Created | State::Exited | State::Dead)
                && selection.matches(&container.labels, Timestamp(container.created))
        };
        let (stopped, kept): (Vec<_>, Vec<_>) = objects.containers.iter().partition(is_pruned);
        let stopped_names: BTreeSet<&str> =
            stopped.iter().map(|container| container.name.as_str()).collect();
        // An object that only stopped containers use is unused after their removal.
        let is_unused_image = |image: &&ImageSummary| {
            let has_image = |container: &&Container| container.image_id == image.id;
            let becomes_free = stopped.iter().any(has_image) && !kept.iter().any(has_image);
            (!image.in_use || becomes_free)
                && (command.all || image.names.is_empty())
                && selection.matches(&image.labels, Timestamp(image.created))
        };
        let is_unused_volume = |volume: &&Volume| {
            // `tasks` names all containers that use the volume, also those without a service.
            let is_free = volume.tasks.iter().all(|name| stopped_names.contains(name.as_str()));
            command.volumes
                && is_free
                && !volume.ownership().keeps(&volume.labels)
                && filter_properties(volume).is_prunable(command.includes_named_volumes())
        };
        let images = objects.images.iter().filter(is_unused_image);
        let volumes = objects.volumes.iter().filter(is_unused_volume);
        let has_cache = objects.cache.entries > 0 && command.includes_build_cache();
        Self {
            cache_size: has_cache.then(|| human::size(objects.cache.bytes)),
            networks: objects
                .networks
                .iter()
                .filter_map(|network| unused_network_name(network, selection))
                .collect(),
            images: images.map(image_name).collect(),
            volumes: volumes.map(|volume| volume.name.clone()).collect(),
            containers: stopped.iter().map(|container| container.name.clone()).collect(),
        }
    }

    /// The list for the user; `None` if it is empty.
    fn describe(&self, node: Option<&str>) -> Option<String> {
        let kinds = [
            ("stopped containers", self.containers.as_slice()),
            ("unused networks", self.networks.as_slice()),
            ("unused images", self.images.as_slice()),
            ("unused volumes, with their data", self.volumes.as_slice()),
            ("build cache", self.cache_size.as_slice()),
        ];
        let mut list = String::new();
        for (kind, names) in kinds.into_iter().filter(|(_, names)| !names.is_empty()) {
            list += &format!("\n  {kind}: {}", names[..names.len().min(NAMES_MAX)].join(", "));
            if names.len() > NAMES_MAX {
                list += &format!(" and {} more", names.len() - NAMES_MAX);
            }
        }
        let node = node.map_or_else(|| "this node".to_owned(), |node| format!("node {node}"));
        (!list.is_empty()).then(|| format!("This will remove from {node}:{list}"))
    }
}

fn unused_network_name(listed: &LocalNetwork, selection: &Selection<'_>) -> Option<String> {
    let network = listed.network.as_ref()?;
    let spec = network.spec.as_ref()?;
    let is_unused = !listed.predefined && listed.endpoints.is_empty();
    let created = network.meta.as_ref().map_or(0, |meta| meta.created_at);
    let is_selected = is_unused && selection.matches(&spec.labels, Timestamp(created));
    is_selected.then(|| spec.name.clone())
}

fn image_name(image: &ImageSummary) -> String {
    match &image.names[..] {
        [] => short_id(image.id.trim_start_matches("sha256:")).to_owned(),
        names => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use proto::local::LocalEndpoint;
    use proto::objects;
    use types::filter::Filters;
    use types::volume::{ANONYMOUS_LABEL, LOCAL_DRIVER};

    use super::*;

    fn unfiltered() -> Selection<'static> {
        Selection::new(Filters::new(&[], KEYS).unwrap(), Timestamp::default()).unwrap()
    }

    fn container(name: &str, state: State, image_id: &str) -> Container {
        Container {
            name: name.to_owned(),
            state: state.into(),
            image_id: image_id.to_owned(),
            ..Container::default()
        }
    }

    /// A network with this number of endpoints. The name `bridge` makes it predefined.
    fn network(name: &str, endpoints: usize) -> LocalNetwork {
        let spec =
            objects::NetworkSpec { name: name.to_owned(), ..objects::NetworkSpec::default() };
        LocalNetwork {
            network: Some(objects::Network { spec: Some(spec), ..objects::Network::default() }),
            predefined: name == "bridge",
            endpoints: vec![LocalEndpoint::default(); endpoints],
        }
    }

    #[test]
    fn everything_that_will_be_removed_is_listed() {
        let containers =
            vec![container("job", State::Exited, "old"), container("web", State::Running, "web")];
        let networks = vec![network("bridge", 0), network("shop", 0), network("front", 1)];
        // Only the stopped container uses the image "old". "spare" has a name, so it needs `--all`.
        let used =
            |id: &str| ImageSummary { id: id.to_owned(), in_use: true, ..ImageSummary::default() };
        let spare = ImageSummary { names: vec!["spare:1".into()], in_use: false, ..used("spare") };
        let images = vec![used("old"), used("web"), spare];
        let anonymous = |name: &str, users: &[&str]| Volume {
            name: name.to_owned(),
            driver: LOCAL_DRIVER.to_owned(),
            tasks: users.iter().copied().map(str::to_owned).collect(),
            labels: [(ANONYMOUS_LABEL.to_owned(), String::new())].into(),
            ..Volume::default()
        };
        // "1a" is only used by the stopped container, "2b" also by the running one. Volumes of
        // plugins, such as "shared", are never pruned, and neither are those of services.
        let volumes = vec![
            Volume { labels: [].into(), ..anonymous("data", &[]) },
            Volume { owners: vec![objects::NodeVolumeOwner::default()], ..anonymous("db", &[]) },
            anonymous("1a", &["job"]),
            anonymous("2b", &["job", "web"]),
            Volume { driver: "plugin".to_owned(), ..anonymous("shared", &[]) },
        ];
        let objects = Objects { containers, networks, images, volumes, ..Objects::default() };
        let describe =
            |command: &Prune| Unused::select(command, &unfiltered(), &objects).describe(None);
        let by_default = "This will remove from this node:
  stopped containers: job
  unused networks: shop
  unused images: old";
        assert_eq!(describe(&Prune::default()).unwrap(), by_default);
        let everything = Prune { all: true, volumes: true, ..Prune::default() };
        let expected =
            format!("{by_default}, spare:1\n  unused volumes, with their data: data, 1a");
        assert_eq!(describe(&everything).unwrap(), expected);
    }
}
