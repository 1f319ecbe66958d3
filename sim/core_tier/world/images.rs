//! State images: between two turns, a member is serialized and replaced by a deserialized copy on
//! the same disk. No other member or client may notice.

use std::convert::Infallible;

use bytes::Bytes;
use norn_harness::failure::Failure;
use norn_node::{Host, Node};

use super::World;

/// Maximum number of images per run. Members whose messages are reordered may resend tens of
/// thousands of them. That makes as many turns, and each image is large.
const IMAGES_MAX: u64 = 500;

impl World {
    /// Counts a turn. After every `image_every_turns`, replaces the member with a copy of itself.
    pub(super) fn resume_from_image(&mut self, node: usize) {
        self.counts.turns += 1;
        let every = self.options.image_every_turns;
        let is_due = every > 0 && self.counts.turns.is_multiple_of(every);
        if !is_due || self.counts.images >= IMAGES_MAX {
            return;
        }

        let member = &mut self.members[node];
        let Some(host) = member.host.as_ref().filter(|host| host.node().can_be_imaged()) else {
            return;
        };
        let image = serialize_image(host.node());

        let problem = match Node::resume(member.disk.reader(), image.clone()) {
            // Clients that are reading a large range response would have to switch to the copy.
            Ok((_, readers)) if !readers.is_empty() => return,
            Ok((resumed, _)) if serialize_image(&resumed) == image => {
                member.host = Some(Host::new(resumed, member.disk.clone()));
                self.counts.images += 1;
                return;
            }
            Ok(_) => "the copy serializes differently".to_owned(),
            Err(error) => error.to_string(),
        };

        let detail = format!("n{}: {problem}", node + 1);
        self.fail(Failure::new("A member can resume from its state image.", detail));
    }
}

fn serialize_image(node: &Node) -> Bytes {
    let mut bytes = Vec::new();
    let Ok(()) = node.image().write(|chunk| {
        bytes.extend_from_slice(chunk);
        Ok::<(), Infallible>(())
    });
    bytes.into()
}
