//! `swarmctl system prune`

use std::collections::BTreeSet;

use clap::Args;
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

use crate::commands::volume;
use crate::connection::connect::{Connection, Host};
use crate::error::Error;
use crate::flags::node::NodeFlag;
use crate::flags::prune::{PruneFlags, help, print_deleted, print_reclaimed};
use crate::output;
use crate::output::human;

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

    pub(super) async fn run(self, host: &Host) -> Result<(), Error> {
        let selection = Selection::new(self.flags.filters(KEYS)?, Timestamp::now())?;
        let connection = self.node.connect(host).await?;
        if !self.flags.force {
            let unused = Unused::find(&connection, &self, &selection).await?;
            let Some(unused) = unused.describe(self.node.key()) else { return print_reclaimed(0) };
            output::note_text(unused);
            if !output::confirm("This cannot be undone.")? {
                return Ok(());
            }
        }
        // Containers are removed first, because they use images and volumes.
        let containers = connection.local_containers()?;
        let pruned = containers.prune(PruneRequest { filters: self.flags.texts() }).await?;
        print_deleted("Containers", &pruned.ids)?;
        let mut reclaimed_bytes = pruned.reclaimed_bytes;
        let request = PruneNetworksRequest { filters: self.flags.texts() };
        let pruned = connection.local_networks()?.prune(request).await?;
        print_deleted("Networks", &pruned.names)?;
        if self.volumes {
            let with_named = self.includes_named_volumes();
            let names = volume::unused(&connection, with_named, selection.filters()).await?;
            let request = PruneVolumesRequest { names };
            let pruned = connection.volumes()?.prune(request).await?;
            print_deleted("Volumes", &pruned.removed)?;
            reclaimed_bytes += pruned.reclaimed_bytes;
        }
        // The build cache is removed before the images, because it keeps their layers. It has no
        // labels that a filter could select.
        if self.flags.filters.is_empty() {
            let pruned = connection.build_cache()?.prune(builds::PruneRequest::default()).await?;
            reclaimed_bytes += pruned.reclaimed_bytes;
        }
        let pruned = self.prune_images(&connection, &selection).await?;
        print_deleted("Images", &[pruned.untagged, pruned.deleted].concat())?;
        print_reclaimed(reclaimed_bytes + pruned.reclaimed_bytes)
    }

    async fn prune_images(
        &self,
        connection: &Connection,
        selection: &Selection<'_>,
    ) -> Result<PruneImagesResponse, Error> {
        let images = connection.images()?;
        let mut ids = vec![];
        if !self.flags.filters.is_empty() {
            let list = images.list(ListImagesRequest {}).await?;
            let found = list
                .images
                .into_iter()
                .filter(|image| selection.matches(&image.labels, Timestamp(image.created)));
            ids = found.map(|image| image.id).collect();
            if ids.is_empty() {
                // Without IDs, the request would select all images.
                return Ok(PruneImagesResponse::default());
            }
        }
        let request = PruneImagesRequest { all: self.all, ids };
        Ok(images.prune(request).await?)
    }
}

/// The names of everything that will be removed.
#[derive(Debug, PartialEq, Eq)]
struct Unused {
    containers: Vec<String>,
    networks: Vec<String>,
    images: Vec<String>,
    volumes: Vec<String>,
    /// The size of the build cache, if it will be removed.
    cache_size: Option<String>,
}

/// All objects of the node.
#[derive(Default)]
struct Objects {
    containers: Vec<Container>,
    networks: Vec<LocalNetwork>,
    images: Vec<ImageSummary>,
    volumes: Vec<Volume>,
    cache: builds::GetUsageResponse,
}

impl Unused {
    async fn find(
        connection: &Connection,
        prune: &Prune,
        selection: &Selection<'_>,
    ) -> Result<Self, Error> {
        let request = ListRequest { all: true, ..ListRequest::default() };
        let containers = connection.local_containers()?.list(request).await?;
        let networks = connection.local_networks()?.list(ListNetworksRequest {}).await?;
        let images = connection.images()?.list(ListImagesRequest {}).await?;
        let volumes = connection.volumes()?.list(ListVolumesRequest::default()).await?;
        let cache = connection.build_cache()?.get_usage(builds::GetUsageRequest {}).await?;
        let objects = Objects {
            cache,
            containers: containers.containers,
            networks: networks.networks,
            images: images.images,
            volumes: volumes.volumes,
        };
        Ok(Self::new(prune, selection, &objects))
    }

    fn new(prune: &Prune, selection: &Selection<'_>, objects: &Objects) -> Self {
        let is_stopped = |container: &&Container| {
            !container.is_task
                && matches!(container.state(), State::Created | State::Exited | State::Dead)
                && selection.matches(&container.labels, Timestamp(container.created))
        };
        let (stopped, kept): (Vec<_>, Vec<_>) = objects.containers.iter().partition(is_stopped);
        let stopped_names: BTreeSet<&str> =
            stopped.iter().map(|container| container.name.as_str()).collect();
        // An object that only stopped containers use is unused after their removal.
        let is_unused_image = |image: &&ImageSummary| {
            let uses = |container: &&Container| container.image_id == image.id;
            let is_free = !image.in_use || (stopped.iter().any(uses) && !kept.iter().any(uses));
            is_free
                && (prune.all || image.names.is_empty())
                && selection.matches(&image.labels, Timestamp(image.created))
        };
        let is_unused_volume = |volume: &&Volume| {
            // `tasks` names all containers that use the volume, also those without a service.
            let is_free = volume.tasks.iter().all(|name| stopped_names.contains(name.as_str()));
            prune.volumes
                && is_free
                && volume::candidate(volume).is_prunable(prune.includes_named_volumes())
        };
        let images = objects.images.iter().filter(is_unused_image);
        let volumes = objects.volumes.iter().filter(is_unused_volume);
        let has_cache = objects.cache.entries > 0 && prune.flags.filters.is_empty();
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
        let lines: String = [
            ("stopped containers", self.containers.as_slice()),
            ("unused networks", self.networks.as_slice()),
            ("unused images", self.images.as_slice()),
            ("unused volumes, with their data", self.volumes.as_slice()),
            ("build cache", self.cache_size.as_slice()),
        ]
        .into_iter()
        .filter(|(_, names)| !names.is_empty())
        .map(|(kind, names)| {
            let shown = names[..names.len().min(NAMES_MAX)].join(", ");
            let more = match names.len().saturating_sub(NAMES_MAX) {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            format!("\n  {kind}: {shown}{more}")
        })
        .collect();
        let node = node.map_or_else(|| "this node".to_owned(), |node| format!("node {node}"));
        (!lines.is_empty()).then(|| format!("This will remove from {node}:{lines}"))
    }
}

/// The name of a network if it is unused and selected.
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
        let image = |id: &str, name: &str, in_use| ImageSummary {
            id: id.to_owned(),
            names: name.split_whitespace().map(str::to_owned).collect(),
            in_use,
            ..ImageSummary::default()
        };
        let images =
            vec![image("old", "", true), image("web", "", true), image("spare", "spare:1", false)];
        let volume = |name: &str, users: &str, is_anonymous: bool| Volume {
            name: name.to_owned(),
            driver: LOCAL_DRIVER.to_owned(),
            tasks: users.split_whitespace().map(str::to_owned).collect(),
            labels: is_anonymous
                .then(|| (ANONYMOUS_LABEL.to_owned(), String::new()))
                .into_iter()
                .collect(),
            ..Volume::default()
        };
        // "1a" is only used by the stopped container, "2b" also by the running one. Volumes of
        // plugins, such as "shared", are never pruned.
        let volumes = vec![
            volume("data", "", false),
            volume("1a", "job", true),
            volume("2b", "job web", true),
            Volume { driver: "plugin".to_owned(), ..volume("shared", "", true) },
        ];
        let objects = Objects { containers, networks, images, volumes, ..Objects::default() };
        for (all, with_volumes, expected) in [
            (false, false, "job\n  unused networks: shop\n  unused images: old"),
            (
                true,
                true,
                "job\n  unused networks: shop\n  unused images: old, spare:1\n  unused volumes, with \
                 their data: data, 1a",
            ),
        ] {
            let prune = Prune { all, volumes: with_volumes, ..Prune::default() };
            let found = Unused::new(&prune, &unfiltered(), &objects);
            let expected =
                format!("This will remove from this node:\n  stopped containers: {expected}");
            assert_eq!(found.describe(None), Some(expected));
        }
    }
}
