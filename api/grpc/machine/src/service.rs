//! Turns a table of RPCs into the implementation of a gRPC service.

/// The result of the function of an RPC.
pub(crate) type Reply<T> = Result<T, tonic::Status>;

/// Implements a service trait that tonic has generated, for a struct with one unnamed field.
///
/// Each row calls the function of the same name with that field and the request. A function under
/// `messages` receives only the message, and one under `requests with metadata` the whole
/// [`tonic::Request`]. A function returns its message, or a [`tonic::Response`] to add metadata.
macro_rules! service {
    (
        impl $rpcs:ident for $service:ident;
        $(messages {
            $($rpc:ident($message:ty) -> $response:ty;)*
        })?
        $(requests with metadata {
            $($whole_rpc:ident($whole_message:ty) -> $whole_response:ty;)*
        })?
    ) => {
        #[boxed::future]
        impl $rpcs for $service {
            $($(
                async fn $rpc(
                    &self,
                    request: tonic::Request<$message>,
                ) -> Result<tonic::Response<$response>, tonic::Status> {
                    $rpc(&self.0, request.into_inner()).await.map(Into::into)
                }
            )*)?
            $($(
                async fn $whole_rpc(
                    &self,
                    request: tonic::Request<$whole_message>,
                ) -> Result<tonic::Response<$whole_response>, tonic::Status> {
                    $whole_rpc(&self.0, request).await.map(Into::into)
                }
            )*)?
        }
    };
}

pub(crate) use service;
