//! The v2 store in snapshots: a JSON tree in which etcd 3.5 keeps its members. Newer servers
//! generate the same tree from their database for older ones: see [`Members::v2_store_json`].

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::command::v2_request::Attributes;
use crate::members::{Member, Members};

#[derive(Deserialize)]
struct Tree {
    #[serde(rename = "Root")]
    root: TreeNode,
}

#[derive(Default, Deserialize)]
struct TreeNode {
    #[serde(rename = "Path", default)]
    path: String,
    #[serde(rename = "Value", default)]
    value: String,
    /// Children of a directory. `None` if the node has a value.
    #[serde(rename = "Children", default)]
    children: Option<BTreeMap<String, TreeNode>>,
}

#[derive(Deserialize)]
struct RaftAttributes {
    #[serde(rename = "peerURLs", default)]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "isLearner", default)]
    is_learner: bool,
}

impl TreeNode {
    fn child(&self, name: &str) -> Option<&TreeNode> {
        self.children.as_ref()?.get(name)
    }

    fn entries(&self, name: &str) -> impl Iterator<Item = (&String, &TreeNode)> {
        self.child(name).and_then(|dir| dir.children.as_ref()).into_iter().flatten()
    }

    /// Path of some key at this node or below it.
    fn any_key(&self) -> Option<&str> {
        match &self.children {
            None => Some(&self.path),
            Some(children) => children.values().find_map(TreeNode::any_key),
        }
    }
}

/// Content of a snapshot's tree.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct V2Store {
    pub(crate) members: Members,
    /// Any key left by users of the v2 API.
    pub(crate) user_key: Option<String>,
}

impl V2Store {
    /// Parses a tree.
    pub(crate) fn read(json: &[u8]) -> Result<V2Store, String> {
        let tree: Tree = serde_json::from_slice(json).map_err(|error| error.to_string())?;
        let user_key = tree.root.child("1").and_then(TreeNode::any_key).map(str::to_owned);
        let Some(cluster) = tree.root.child("0") else {
            return Ok(V2Store { user_key, ..V2Store::default() });
        };

        let parse_id = |text: &str| {
            u64::from_str_radix(text, 16).map_err(|error| format!("member {text:?}: {error}"))
        };
        let mut members = Vec::new();
        for (name, node) in cluster.entries("members") {
            let raft: RaftAttributes = parse_leaf(node, "raftAttributes")?
                .ok_or_else(|| format!("member {name} has no raftAttributes"))?;
            let own: Attributes = parse_leaf(node, "attributes")?.unwrap_or_default();
            members.push(Member {
                id: parse_id(name)?,
                peer_urls: raft.peer_urls.unwrap_or_default(),
                is_learner: raft.is_learner,
                name: own.name,
                client_urls: own.client_urls.unwrap_or_default(),
            });
        }

        let removed = cluster.entries("removed_members").map(|(name, _)| parse_id(name));
        let removed: BTreeSet<u64> = removed.collect::<Result<_, String>>()?;
        Ok(V2Store { members: Members::new(members, removed), user_key })
    }
}

fn parse_leaf<T: DeserializeOwned>(node: &TreeNode, name: &str) -> Result<Option<T>, String> {
    let Some(leaf) = node.child(name) else { return Ok(None) };
    serde_json::from_str(&leaf.value).map(Some).map_err(|error| format!("{}: {error}", leaf.path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v2_store_json_round_trips() {
        let mut voter = Member::new("a", vec!["http://a:1".into()], "t", None);
        voter.client_urls = vec!["http://a:2".into()];
        let mut learner = Member::new("", vec!["http://b:1".into()], "t", None);
        learner.is_learner = true;
        let members = Members::new([voter, learner], BTreeSet::from([7, u64::MAX]));

        let json = members.v2_store_json(Some("3.5.0"));
        assert_eq!(V2Store::read(json.as_bytes()), Ok(V2Store { members, user_key: None }));
    }

    #[test]
    fn v2_user_keys_are_found_and_empty_directories_ignored() {
        let tree = |below: &str| {
            format!(
                r#"{{"Root":{{"Path":"/","Children":{{"1":{{"Path":"/1","Children":{below}}}}}}}}}"#
            )
        };
        let read = |below: &str| V2Store::read(tree(below).as_bytes()).unwrap().user_key;

        assert_eq!(read("{}"), None);
        assert_eq!(read(r#"{"d":{"Path":"/1/d","Children":{}}}"#), None);
        let key = r#"{"d":{"Path":"/1/d","Children":{"k":{"Path":"/1/d/k","Value":"v","Children":null}}}}"#;
        assert_eq!(read(key).as_deref(), Some("/1/d/k"));
        assert!(V2Store::read(b"{").is_err());
    }
}
