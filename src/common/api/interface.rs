//! A macro that declares a D-Bus interface once, and generates both its client and its server side.

use zbus::{Connection, message::Header};

/// The access control of a D-Bus service: every method call passes through [`CallAuthorizer::admit`].
///
/// The methods are implemented on [`CallAuthorizer::Call`], so none of them can run for a caller who was not
/// admitted.
pub trait CallAuthorizer: Send + Sync + 'static {
    /// An authorised method call. It is dropped when the method returns.
    type Call: Send + Sync;
    /// The D-Bus error that is returned to a rejected caller.
    type Error;

    /// Checks the permissions of the caller that sent `header`.
    fn admit(
        &self,
        bus: &Connection,
        header: &Header<'_>,
    ) -> impl Future<Output = Result<Self::Call, Self::Error>> + Send;
}

/// Generates three items from one list of D-Bus methods, so that a mismatch between client and
/// server is a compile error:
///
/// - `client: Name` generates `NameProxy`, for callers;
/// - `methods` names the trait that the service implements;
/// - `object` names the wrapper that exposes the service's [`CallAuthorizer`] on the object server.
///
/// `fn name as "Member"(…)` sets a method's name on the bus. By default it is `name` in camel case.
macro_rules! interface {
    (
        name: $name:tt, service: $service:tt, path: $path:tt, error: $error:ty,
        client: $client:ident, methods: $methods:ident, object: $object:ident;
        $($(#[$doc:meta])* fn $method:ident $(as $member:tt)?($($arg:ident: $type:ty),*) $(-> $reply:ty)?;)*
        $(signals {
            $($(#[$signal_doc:meta])* fn $signal:ident($($field:ident: $field_type:ty),*);)*
        })?
    ) => {
        #[doc = concat!("The client of `", $name, "`.")]
        #[zbus::proxy(interface = $name, default_service = $service, default_path = $path)]
        pub trait $client {
            $(
                $(#[$doc])*
                $(#[zbus(name = $member)])?
                fn $method(&self, $($arg: $type),*) -> zbus::Result<($($reply)?)>;
            )*
        }

        #[doc = concat!("The methods of `", $name, "`, as the service implements them.")]
        pub trait $methods {
            $(
                $(#[$doc])*
                fn $method(
                    &self,
                    $($arg: $type),*
                ) -> impl Future<Output = Result<($($reply)?), $error>> + Send;
            )*
        }

        #[doc = concat!("Serves `", $name, "` to the callers that `G` admits.")]
        pub struct $object<G>(pub G);

        #[zbus::interface(name = $name, introspection_docs = false)]
        impl<G: $crate::CallAuthorizer<Call: $methods, Error = $error>> $object<G> {
            $(
                $(#[zbus(name = $member)])?
                async fn $method(
                    &self,
                    $($arg: $type,)*
                    #[zbus(connection)] bus: &zbus::Connection,
                    #[zbus(header)] header: zbus::message::Header<'_>,
                ) -> Result<($($reply)?), $error> {
                    self.0.admit(bus, &header).await?.$method($($arg),*).await
                }
            )*
            $($(
                $(#[$signal_doc])*
                #[zbus(signal)]
                pub async fn $signal(
                    emitter: &zbus::object_server::SignalEmitter<'_>,
                    $($field: $field_type),*
                ) -> zbus::Result<()>;
            )*)?
        }
    };
}

pub(crate) use interface;
