//! etcd's protobuf messages, generated from the `.proto` files in `etcd/`, with one module per
//! package. With the `grpc` feature, the modules also contain tonic's client and server stubs.

#![allow(clippy::all, unreachable_pub, missing_docs)]

macro_rules! package {
    ($module:ident) => {
        pub mod $module {
            include!(concat!(env!("OUT_DIR"), "/", stringify!($module), ".rs"));
        }
    };
}

package!(authpb);
package!(etcdserverpb);
package!(leasepb);
package!(membershippb);
package!(mvccpb);
package!(nornpb);
package!(v3electionpb);
package!(v3lockpb);

/// The `.proto` files as an encoded `google.protobuf.FileDescriptorSet`, for code that needs field
/// names at runtime.
pub const DESCRIPTORS: &[u8] = include_bytes!("descriptors.bin");
