//! `swarmctl image prune`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::filter::{Filter, Filters};
use ctl_client::flags::node::NodeFlag;
use ctl_client::flags::prune::{PruneFlags, help, print_reclaimed, selects_all};
use proto::daemon::{ListImagesRequest, PruneImagesRequest, PruneImagesResponse};
use selection::prune;
use types::Timestamp;

use super::filter;
use super::rm::print_removed;

/// Remove unused images
#[derive(Args, Debug)]
#[command(mut_args(help("dangling, label, label! or until")))]
#[command(after_help = "Examples:
  swarmctl image prune
  swarmctl image prune --all --force --filter until=240h")]
pub struct Prune {
    /// Remove all images that no task uses, not just those without a name
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    flags: PruneFlags,
    #[command(flatten)]
    node: NodeFlag,
}

impl Prune {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let filters = self.flags.filters(&["dangling", "label", "label!", "until"])?;
        // As in Docker, the filter `dangling=false` has the same effect as `--all`.
        let dangling_value_for_all = false;
        let all = selects_all(self.all, &filters, "dangling", dangling_value_for_all)?;
        let description =
            if all { "all images that no task uses" } else { "all images without a name" };
        if !self.flags.confirm(&format!("This will remove {description}.")).await? {
            return Ok(());
        }
        let client = self.node.connect(host).await?.images()?;
        let mut request = PruneImagesRequest { all, ids: vec![] };
        // The request has no filters, so the client applies them and sends the IDs that match.
        let other_filters: Vec<Filter> =
            self.flags.filters.iter().filter(|filter| !filter.is("dangling")).cloned().collect();
        if !other_filters.is_empty() {
            let mut images = client.list(ListImagesRequest {}).await?.images;
            let checked = Filters::new(&other_filters, prune::KEYS)?;
            filter::retain(&mut images, &prune::Selection::new(checked, Timestamp::now())?)?;
            request.ids = images.into_iter().map(|image| image.id).collect();
        }
        // If no image matches, the request is not sent: without IDs, it would select all images.
        let matches_none = !other_filters.is_empty() && request.ids.is_empty();
        let pruned = if matches_none {
            PruneImagesResponse::default()
        } else {
            client.prune(request).await?
        };
        print_removed(&pruned.untagged, &pruned.deleted)?;
        print_reclaimed(pruned.reclaimed_bytes)
    }
}
