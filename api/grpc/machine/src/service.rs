//! Turns a table of RPCs into the implementation of a gRPC service.

/// The result of the function that implements an RPC.
pub(crate) type Reply<T> = Result<T, tonic::Status>;

/// Implements a service trait from `proto/codegen` for a struct with one unnamed field.
///
/// Each row calls the function of the same name with that field and the request. A function under
/// `messages` receives only the message, and one under `requests with metadata` the whole
/// [`tonic::Request`]. A function returns its message, or a [`tonic::Response`] to add metadata.
macro_rules! service {
    (
        impl $service_trait:ident for $service:ident;
        $(messages {
            $($rpc:ident($message:ty) -> $response:ty;)*
        })?
        $(requests with metadata {
            $($metadata_rpc:ident($metadata_message:ty) -> $metadata_response:ty;)*
        })?
    ) => {
        #[boxed::future]
        impl $service_trait for $service {
            $($(
                async fn $rpc(
                    &self,
                    request: tonic::Request<$message>,
                ) -> Result<tonic::Response<$response>, tonic::Status> {
                    $rpc(&self.0, request.into_inner()).await.map(Into::into)
                }
            )*)?
            $($(
                async fn $metadata_rpc(
                    &self,
                    request: tonic::Request<$metadata_message>,
                ) -> Result<tonic::Response<$metadata_response>, tonic::Status> {
                    $metadata_rpc(&self.0, request).await.map(Into::into)
                }
            )*)?
        }
    };
}

pub(crate) use service;
