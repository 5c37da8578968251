//! How messages and kinds of requests are declared.

/// Defines structs of a message. A field can have a range of versions, in brackets; others leave it out. After `=` stands
/// the value that it has then, if it is not that of its type. Fields after `tagged` have the tags from 0 on, and are only written.
macro_rules! messages {
    ($(
        $(#[$about:meta])*
        struct $name:ident {
            $($field:ident: $type:ty $([$versions:expr])? $(= $absent:expr)?,)*
        } $([tagged $tagged:ident: $tagged_type:ty])*
    )*) => {$(
        $(#[$about])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct $name {
            $(pub $field: $type,)*
            $(pub $tagged: Option<$tagged_type>,)*
        }

        impl Default for $name {
            fn default() -> Self {
                $name { $($field: messages!(@absent $($absent)?),)* $($tagged: None,)* }
            }
        }

        impl proglog_wire::codec::Field for $name {
            fn read(reader: &mut proglog_wire::codec::Reader) -> Result<Self, proglog_wire::codec::Fault> {
                let mut read = $name::default();
                $(if messages!(@has reader.version() $(, $versions)?) {
                    read.$field = proglog_wire::codec::Field::read(reader)?;
                })*
                reader.end_struct()?;
                Ok(read)
            }

            fn write(&self, writer: &mut proglog_wire::codec::Writer) {
                $(if messages!(@has writer.version() $(, $versions)?) {
                    proglog_wire::codec::Field::write(&self.$field, writer);
                })*
                writer.end_struct(&[$(self.$tagged.as_ref().map(|value| value as _)),*]);
            }
        }
    )*};
    (@absent) => { Default::default() };
    (@absent $absent:expr) => { $absent };
    (@has $version:expr) => { true };
    (@has $version:expr, $versions:expr) => { std::ops::RangeBounds::contains(&($versions), &$version) };
}

/// Defines what kind of request a message is: its number, versions, the first flexible one, the response, and its field for a timeout.
macro_rules! requests {
    ($($request:ident = $key:literal, $versions:expr, flexible $flexible_from:literal => $response:ident $(within $timeout:ident)?;)*) => {$(
        impl $crate::protocol::Request for $request {
            const API: $crate::protocol::Api = $crate::protocol::Api {
                key: $key,
                name: stringify!($request),
                versions: $versions,
                flexible_from: $flexible_from,
            };
            type Response = $response;

            $(fn timeout_ms(&self) -> Option<i32> {
                Some(self.$timeout)
            })?
        }
    )*
        /// The numbers of these requests.
        pub const KEYS: &[i16] = &[$($key),*];
    };
}

pub(crate) use {messages, requests};
