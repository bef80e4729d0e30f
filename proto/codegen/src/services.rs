//! Writes the clients, traits and servers of the services. They only name types and paths:
//! `proto/src/rpc.rs` does the work.

use prost_build::{Comments, Method, Service, ServiceGenerator};

/// RPCs whose implementation encodes its responses itself. All agents receive mostly the same data
/// from the dispatcher, which thus encodes it only once.
const SELF_ENCODING: [&str; 1] = ["/swarm.dispatcher.v1.Dispatcher/Session"];

/// Adds the modules `NAME_client` and `NAME_server` to the package of each service.
pub(crate) struct Generator;

impl ServiceGenerator for Generator {
    fn generate(&mut self, mut service: Service, code: &mut String) {
        // prost's paths to other packages are relative to the module of this package. The generated
        // code is in a child module, so they need one more `super::`.
        for method in &mut service.methods {
            for path in [&mut method.input_type, &mut method.output_type] {
                if path.starts_with("super::") {
                    path.insert_str(0, "super::");
                }
            }
        }
        code.push_str(&client(&service));
        code.push_str(&server(&service));
    }
}

/// `local_containers` for `LocalContainers`.
pub(crate) fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}

fn client(service: &Service) -> String {
    let name = &service.name;
    let module = snake_case(name);
    let methods: String =
        service.methods.iter().map(|method| client_method(service, method)).collect();
    format!(
        "pub mod {module}_client {{
            use super::*;
            use crate::rpc::*;
            client_type!({name}Client);
            impl {name}Client {{ {methods} }}
        }}"
    )
}

/// The client's method for an RPC, such as `fn vote(&self, request: A) -> Call<B>`, which passes
/// the request to the wrapped `Client`. Comments are only copied to the server's trait.
fn client_method(service: &Service, method: &Method) -> String {
    let Method { name, input_type, output_type, .. } = method;
    let (parameter, argument) = if method.client_streaming {
        let stream = format!("impl Stream<Item = {input_type}> + Send + 'static");
        (format!("requests: {stream}"), "Requests::stream(requests)")
    } else {
        (format!("request: {input_type}"), "Requests::single(Box::new(request))")
    };
    let (future_type, client_function) =
        if method.server_streaming { ("Opening", "open") } else { ("Call", "call") };
    let path = rpc_path(service, method);
    format!(
        "pub fn {name}(&self, {parameter}) -> {future_type}<{output_type}> {{
            self.0.{client_function}({path:?}, {argument})
        }}"
    )
}

fn server(service: &Service) -> String {
    let Service { name, package, .. } = service;
    let module = snake_case(name);
    let comments = documentation(&service.comments);
    let methods: String =
        service.methods.iter().map(|method| trait_method(service, method)).collect();
    let arms: String = service.methods.iter().map(|method| match_arm(service, method)).collect();
    format!(
        "pub mod {module}_server {{
            use std::sync::Arc;
            use tonic::{{Request, Response, Status}};
            use super::*;
            use crate::rpc::*;
            pub const SERVICE_NAME: &str = \"{package}.{name}\";
            {comments}
            #[boxed::future]
            pub trait {name}: Send + Sync + 'static {{ {methods} }}
            pub type {name}Server = Server<dyn {name}>;
            impl {name}Server {{
                pub fn new(service: impl {name}) -> Self {{ Self::from_arc(Arc::new(service)) }}
            }}
            impl Service for dyn {name} {{
                const NAME: &'static str = SERVICE_NAME;
                fn route(self: Arc<Self>, call: Incoming) -> Answer {{
                    match call.path() {{ {arms} _ => Incoming::unimplemented() }}
                }}
            }}
        }}"
    )
}

fn trait_method(service: &Service, method: &Method) -> String {
    let mut request = method.input_type.clone();
    if method.client_streaming {
        request = format!("Streaming<{request}>");
    }
    let mut response = method.output_type.clone();
    if SELF_ENCODING.contains(&rpc_path(service, method).as_str()) {
        response = "Box<dyn Encode>".to_owned();
    }
    if method.server_streaming {
        response = format!("Responses<{response}>");
    }
    let name = &method.name;
    let comments = documentation(&method.comments);
    format!(
        "{comments}
        async fn {name}(&self, request: Request<{request}>) -> Result<Response<{response}>, Status>;"
    )
}

/// The `match` arm of `Service::route` that calls the method of an RPC. `function` names the method
/// of `Incoming` that reads the requests, and `convert` the function that boxes the responses.
fn match_arm(service: &Service, method: &Method) -> String {
    let function = if method.client_streaming { "stream" } else { "single" };
    let path = rpc_path(service, method);
    let convert = if SELF_ENCODING.contains(&path.as_str()) {
        "std::convert::identity"
    } else if method.server_streaming {
        "many"
    } else {
        "one"
    };
    format!("{path:?} => call.{function}(self, Self::{}, {convert}),", method.name)
}

fn rpc_path(service: &Service, method: &Method) -> String {
    format!("/{}.{}/{}", service.package, service.proto_name, method.proto_name)
}

/// The doc comment of an item. It starts with a line break, so that it begins on its own line.
fn documentation(comments: &Comments) -> String {
    let mut text = String::from("\n");
    comments.append_with_indent(0, &mut text);
    text
}
