//! Calls about managed plugins, which do not exist here. Clients list and inspect them anyway.

use crate::Error;
use crate::request::Request;
use crate::response::{Answer, ok};

pub(crate) async fn list(_: Request) -> Answer {
    ok(&serde_json::json!([]))
}

pub(crate) async fn inspect(request: Request) -> Answer {
    let name = request.key();
    Err(Error::not_found(format!("plugin {name:?} not found")))
}
