//! `swarmctl image ls`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::filter::Filters;
use ctl_client::flags::list::{ListFlags, help};
use ctl_client::flags::node::{NodesFlags, Sizes};
use ctl_client::output::format::{Column, Row, hidden, row, shown};
use ctl_client::output::human;
use proto::daemon::{ImageSummary, ListImagesRequest};
use selection::image::Patterns;
use selection::prune::Selection;
use types::Timestamp;

use super::filter;
use crate::cells::{image_age, short_digest, split_tag};

const COLUMNS: [Column; 7] = [
    shown("Repository", "REPOSITORY"),
    shown("Tag", "TAG"),
    hidden("Digest", "DIGEST"),
    shown("ID", "IMAGE ID"),
    shown("CreatedSince", "CREATED"),
    shown("Size", "SIZE"),
    hidden("CreatedAt", "CREATED AT"),
];
/// Position of `Digest` in [`COLUMNS`], which `--digests` shows.
const DIGEST_COLUMN: usize = 2;

/// Placeholder for a missing repository, tag or digest.
const NONE: &str = "<none>";

/// List images
#[derive(Args, Debug)]
#[command(mut_args(help(
    "before, dangling, label, label!, reference, since or until",
    "{{.Repository}}:{{.Tag}}"
)))]
#[command(after_help = "Examples:
  swarmctl image ls
  swarmctl image ls --all-nodes web
  swarmctl image ls --format '{{.Repository}}:{{.Tag}}'
  swarmctl image ls --filter 'reference=*/team/web:1.*'
  swarmctl image ls --filter label=team=shop --filter until=24h")]
pub struct Ls {
    /// Filter output by repository and tag
    #[arg(value_name = "REPOSITORY[:TAG]")]
    reference: Option<String>,
    /// No effect; accepted for compatibility with Docker
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    list: ListFlags,
    /// Show digests
    #[arg(long, conflicts_with = "format")]
    digests: bool,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    #[command(flatten)]
    nodes: NodesFlags,
}

impl Ls {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let filters = Filters::new(&self.list.filters, selection::image::KEYS)?;
        // A name must match both the argument and the `reference` filters.
        let patterns = [
            Patterns::new(self.reference.as_deref())?,
            Patterns::new(filters.values("reference"))?,
        ];
        let now = Timestamp::now();
        let selection = Selection::new(filters, now)?;
        let read = async |connection: &Connection| -> Result<Vec<Row>, Error> {
            let mut list = connection.images()?.list(ListImagesRequest {}).await?.images;
            filter::retain(&mut list, &selection)?;
            Ok(self.rows(list, &patterns, now))
        };
        let mut columns = COLUMNS;
        if self.digests {
            columns[DIGEST_COLUMN] = shown("Digest", "DIGEST");
        }
        let print = |columns: &[Column], rows| self.list.print(columns, rows);
        self.nodes.list(host, columns.into(), Sizes::Omitted, read, print).await
    }

    fn rows(
        &self,
        mut images: Vec<ImageSummary>,
        patterns: &[Patterns],
        now: Timestamp,
    ) -> Vec<Row> {
        images.sort_by(|left, right| {
            right.created.cmp(&left.created).then(left.names.cmp(&right.names))
        });
        let mut rows = vec![];
        for image in images {
            let is_selected = |name: &&String| {
                name.parse().is_ok_and(|reference| {
                    patterns.iter().all(|set| set.matches(&reference, &image.digests))
                })
            };
            let names = image.names.iter().filter(is_selected);
            let mut tagged: Vec<_> =
                names.map(|name| split_tag(name).unwrap_or((name.as_str(), NONE))).collect();
            if image.names.is_empty() && patterns.iter().all(Patterns::is_empty) {
                tagged.push((NONE, NONE));
            }
            if self.list.quiet {
                // Images with several names are listed once.
                tagged.truncate(1);
            }
            rows.extend(tagged.into_iter().map(|pair| self.row(&image, pair, now)));
        }
        rows
    }

    fn row(&self, image: &ImageSummary, (repository, tag): (&str, &str), now: Timestamp) -> Row {
        let id = if self.no_trunc { image.id.as_str() } else { short_digest(&image.id) };
        let created = Timestamp(image.created);
        let cells = [
            repository.into(),
            tag.into(),
            image.digests.first().map_or(NONE, String::as_str).into(),
            id.into(),
            image_age(now, created).into(),
            human::size(image.size_bytes).into(),
            created.to_string().into(),
        ];
        row(&COLUMNS, cells)
    }
}

#[cfg(test)]
mod tests {
    use ctl_client::output::format::list;

    use super::*;

    #[test]
    fn table_matches_docker() {
        let image = |id: &str, names: &[&str], created| ImageSummary {
            id: format!("sha256:{}", id.repeat(64)),
            names: names.iter().map(ToString::to_string).collect(),
            created: Timestamp::from_secs(created).0,
            size_bytes: 12_345_678,
            ..ImageSummary::default()
        };
        let images = vec![image("a", &["web:1", "r:5000/web:2"], 100), image("b", &[], 90)];
        let show = |reference: Option<&str>, quiet| {
            let ls = Ls {
                reference: reference.map(str::to_owned),
                all: false,
                list: ListFlags { quiet, ..ListFlags::default() },
                digests: false,
                no_trunc: false,
                nodes: NodesFlags::default(),
            };
            let patterns = [Patterns::new(reference).unwrap()];
            let rows = ls.rows(images.clone(), &patterns, Timestamp::from_secs(130));
            list(&COLUMNS, rows, None, quiet).unwrap()
        };
        assert_eq!(
            show(None, false),
            "REPOSITORY   TAG       IMAGE ID       CREATED          SIZE\n\
             web          1         aaaaaaaaaaaa   30 seconds ago   12.3MB\n\
             r:5000/web   2         aaaaaaaaaaaa   30 seconds ago   12.3MB\n\
             <none>       <none>    bbbbbbbbbbbb   40 seconds ago   12.3MB\n"
        );
        assert_eq!(show(Some("r:5000/web"), false).lines().count(), 2, "the header and one name");
        assert_eq!(show(None, true), "aaaaaaaaaaaa\nbbbbbbbbbbbb\n");
    }
}
