//! `GET /tasks` and `GET /tasks/{id}`: the tasks of the cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use control_api::ControlApi;
use types::ServiceId;
use types::filter::Filter;

use crate::Error;
use crate::filters::is_selected;
use crate::request::Request;
use crate::response::{Answer, ok, ok_list};
use crate::wire::cluster;
use crate::wire::task::Networks;

pub(crate) async fn list(request: Request) -> Answer {
    let api = request.cluster().await?;
    let mut filters = request.query.filters()?;
    let service_keys = filters.take("service");
    let node_keys = filters.take("node");
    let runtimes = filters.take("runtime"); // All tasks here have the runtime `container`.
    // Docker's CLI uses this undocumented filter to show the progress of an update.
    let wanted_up_to_date = filters.take_flag("_up-to-date")?;
    let label_filter = |value| Filter { key: "label".to_owned(), value };
    let labels: Vec<Filter> = filters.take("label").into_iter().map(label_filter).collect();
    let mut tasks = if is_selected(&runtimes, |runtime| runtime == "container") {
        api.list_tasks(&service_keys, &node_keys, filters.as_slice())?
    } else {
        vec![]
    };
    if !labels.is_empty() {
        // The filter `label` selects tasks by the labels of their service.
        let services = api.list_services(&labels)?;
        let selected: BTreeSet<ServiceId> = services.iter().map(|view| view.service.id).collect();
        tasks.retain(|task| selected.contains(&task.service_id));
    }
    if let Some(wanted) = wanted_up_to_date {
        // A task without a service yields `None`, and matches neither value.
        tasks.retain(|task| api.is_up_to_date(task) == Some(wanted));
    }
    let networks = networks_of(&api, &tasks)?;
    ok_list(tasks.iter().map(|task| cluster::task(task, &networks)))
}

pub(crate) async fn inspect(request: Request) -> Answer {
    let api = request.cluster().await?;
    let tasks = [api.get_task(request.key())?];
    ok(&cluster::task(&tasks[0], &networks_of(&api, &tasks)?))
}

/// The networks of these tasks, except the predefined ones such as `host`.
fn networks_of(api: &ControlApi, tasks: &[Arc<types::Task>]) -> Result<Networks, Error> {
    let attachments = tasks.iter().flat_map(|task| task.attachments.iter());
    let used: BTreeSet<_> = attachments.map(|attachment| attachment.network).collect();
    if used.is_empty() {
        return Ok(Networks::new()); // This saves listing all networks.
    }
    let views = api.list_networks(&[])?;
    let stored = views.iter().filter(|view| !view.predefined && used.contains(&view.network.id));
    Ok(stored.map(|view| (view.network.id, Arc::new((&*view.network).into()))).collect())
}
