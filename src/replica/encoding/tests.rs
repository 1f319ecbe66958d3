//! Values of every form, and their digests.

#![expect(clippy::disallowed_types, reason = "a service may have hash maps")]

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;

use proptest::prelude::*;
use serde::Deserialize;

use super::*;

/// Every form of serde's data model.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Value {
    Plain,
    Unit(()),
    Empty(Empty),
    Numbers(u64, i64, u128, i128, i8),
    Floats { single: f32, double: f64 },
    Text(String, char, bool),
    Bytes(bytes::Bytes),
    Options(Option<Option<()>>, Option<Option<u8>>),
    Optional(Option<Box<Value>>),
    List(Vec<Value>),
    Map(BTreeMap<(u8, String), Value>),
    Tagged(Box<Tagged>),
    Flat(Flat),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Empty;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Host { address: IpAddr, port: Option<Option<u16>> },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Flat {
    first: u8,
    #[serde(flatten)]
    rest: BTreeMap<String, Option<()>>,
}

fn values() -> impl Strategy<Value = Value> {
    let rest = prop::collection::btree_map("[a-e]", any::<Option<()>>(), 0..3);
    let host = |(address, port)| Value::Tagged(Box::new(Tagged::Host { address, port }));

    let leaves = prop_oneof![
        prop::sample::select(vec![Value::Plain, Value::Unit(()), Value::Empty(Empty)]),
        any::<(u64, i64, u128, i128, i8)>()
            .prop_map(|(a, b, c, d, e)| Value::Numbers(a, b, c, d, e)),
        any::<(f32, f64)>().prop_map(|(single, double)| Value::Floats { single, double }),
        (".{0,300}", any::<(char, bool)>()).prop_map(|(text, (a, b))| Value::Text(text, a, b)),
        any::<Vec<u8>>().prop_map(|bytes| Value::Bytes(bytes.into())),
        any::<(Option<Option<()>>, Option<Option<u8>>)>()
            .prop_map(|(unit, number)| Value::Options(unit, number)),
        any::<(IpAddr, Option<Option<u16>>)>().prop_map(host),
        (any::<u8>(), rest).prop_map(|(first, rest)| Value::Flat(Flat { first, rest })),
    ];

    leaves.prop_recursive(3, 40, 20, |inner| {
        prop_oneof![
            prop::option::of(inner.clone().prop_map(Box::new)).prop_map(Value::Optional),
            prop::collection::vec(inner.clone(), 0..20).prop_map(Value::List),
            prop::collection::btree_map(any::<(u8, String)>(), inner, 0..4).prop_map(Value::Map),
        ]
    })
}

fn digest(value: &impl Serialize) -> u64 {
    encode_state(value, None).unwrap()
}

/// The pieces of a state, as a sink gets them and as a source gives them.
struct Store {
    bytes: Vec<u8>,
    piece_bytes: usize,
    largest_piece: usize,
}

impl Sink for Store {
    fn piece_bytes(&self) -> usize {
        self.piece_bytes
    }

    fn take(&mut self, buffer: &mut Vec<u8>) -> Result<(), EncodeError> {
        self.largest_piece = self.largest_piece.max(buffer.len());
        self.bytes.append(buffer);
        Ok(())
    }
}

impl Source for Store {
    fn advance(&mut self, consumed: &[u8], len: usize) -> bytes::Bytes {
        assert!(self.bytes.drain(..consumed.len()).eq(consumed.iter().copied()));

        let len = len.max(self.piece_bytes).min(self.bytes.len());
        self.largest_piece = self.largest_piece.max(len);
        self.bytes[..len].to_vec().into()
    }
}

/// Also returns the size of the largest piece.
fn copy_in_pieces<T: DeserializeOwned>(state: &impl Serialize, piece_bytes: usize) -> (T, usize) {
    let mut store = Store { bytes: Vec::new(), piece_bytes, largest_piece: 0 };
    let mut buffer = Vec::new();

    encode_state(state, Some(&mut Out::in_pieces(&mut buffer, &mut store))).unwrap();
    store.take(&mut buffer).unwrap();
    assert_eq!(store.bytes, encode_value(state).unwrap());

    let len = store.bytes.len();
    let mut pieces = Pieces::new(&mut store, len);
    let copy = decode_state(&mut pieces).unwrap();
    assert_eq!(pieces.remaining(), 0);

    (copy, store.largest_piece)
}

fn convert<T: Serialize + DeserializeOwned>(value: &impl Serialize) -> Result<T, String> {
    decode_value(&encode_value(value).unwrap()).map_err(|error| error.to_string())
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

    #[test]
    fn value_comes_back_as_it_was(value in values()) {
        let (bytes, written) = encode_with_digest(&value).unwrap();

        prop_assert_eq!(&decode_value::<Value>(&bytes).unwrap(), &value);
        prop_assert_eq!(written, digest(&value));
    }

    #[test]
    fn state_comes_back_from_pieces_of_any_size(value in values(), piece_bytes in 1..50_usize) {
        prop_assert_eq!(&copy_in_pieces::<Value>(&value, piece_bytes).0, &value);
    }

    #[test]
    fn damaged_value_is_refused_or_can_be_stored(
        value in values(),
        at: prop::sample::Index,
        byte: u8,
    ) {
        let mut bytes = encode_value(&value).unwrap();
        *at.get_mut(&mut bytes) = byte;

        if let Ok(other) = decode_value::<Value>(&bytes) {
            prop_assert_eq!(digest(&convert::<Value>(&other).unwrap()), digest(&other));
        }
    }
}

#[test]
fn digest_ignores_the_order_of_hash_maps_and_nothing_else_of_them() {
    let state = |last: u32| -> HashMap<u32, HashSet<(u32, u32)>> {
        (0..50).map(|key| (key, (0..20).map(|item| (item, key.min(last))).collect())).collect()
    };

    assert_eq!(digest(&state(49)), digest(&state(49)));
    assert_ne!(digest(&state(49)), digest(&state(48)));

    assert_ne!(digest(&(1, 2)), digest(&(2, 1)));
    assert_ne!(digest(&vec![1, 4]), digest(&vec![2, 3]));
    assert_ne!(digest(&vec![vec![1], vec![2]]), digest(&vec![vec![1, 2], vec![]]));
    assert_ne!(digest(&HashMap::from([(1, 1), (2, 2)])), digest(&HashMap::from([(1, 2), (2, 1)])));
}

#[test]
fn large_state_is_never_in_memory_as_a_whole() {
    let state: BTreeMap<u32, String> = (0..1000).map(|key| (key, "value".to_owned())).collect();
    let (copy, largest_piece) = copy_in_pieces::<BTreeMap<u32, String>>(&state, 100);

    assert_eq!(copy, state);
    assert!(largest_piece < 120, "a piece has {largest_piece} bytes");
}

#[test]
fn type_may_borrow_a_string_while_it_is_read_from_pieces() {
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Only(Parsed),
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Flattened {
        #[serde(flatten)]
        rest: BTreeMap<Parsed, Untagged>,
    }

    #[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
    struct Parsed(usize);

    impl<'de> Deserialize<'de> for Parsed {
        fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Parsed, D::Error> {
            Ok(Parsed(<&str>::deserialize(from)?.len()))
        }
    }

    let state = ("first", BTreeMap::from([("key", "a value")]));
    let (copy, _) = copy_in_pieces::<(Parsed, Flattened)>(&state, 2);

    let rest = BTreeMap::from([(Parsed(3), Untagged::Only(Parsed(7)))]);
    assert_eq!(copy, (Parsed(5), Flattened { rest }));
}

#[test]
fn unknown_field_is_an_error_wherever_it_is() {
    #[derive(Serialize)]
    struct Later {
        kind: &'static str,
        address: &'static str,
        hold: bool,
    }

    #[derive(Debug, Serialize, Deserialize)]
    struct Earlier {
        kind: String,
        address: String,
    }

    let later = Later { kind: "Host", address: "::1", hold: true };
    assert_eq!(convert::<Earlier>(&later).unwrap_err(), "unknown field `hold`");
    assert_eq!(convert::<Tagged>(&later).unwrap_err(), "unknown field `hold`");

    assert!(convert::<(u8, u8)>(&(1, 2, 3)).is_err());
    assert!(convert::<Value>(&BTreeMap::from([("Plain", 1)])).is_err());
}

#[test]
fn nesting_has_a_limit_for_enums_and_options() {
    #[derive(Debug, Serialize, Deserialize)]
    enum Chain {
        End,
        Not(Box<Chain>),
    }

    #[derive(Debug, Serialize, Deserialize)]
    struct Endless(Option<Box<Endless>>);

    let chain = |len| (0..len).fold(Chain::End, |inner, _| Chain::Not(Box::new(inner)));
    assert!(convert::<Chain>(&chain(VALUE_DEPTH_MAX)).is_ok());
    assert!(encode_value(&chain(VALUE_DEPTH_MAX + 1)).is_err());

    let error = decode_value::<Chain>(&b"\x81\xa3Not".repeat(10_000)).unwrap_err();
    assert_eq!(error.to_string(), describe_depth(VALUE_DEPTH_MAX));
    assert!(convert::<Endless>(&1).is_err());
}
