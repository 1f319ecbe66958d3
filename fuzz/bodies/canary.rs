//! A fuzz target that fails on purpose. A fuzzer that does not find this failure would not find any
//! other either.

/// Fails on inputs that begin with `norn`. The bytes are compared one by one, so that a fuzzer that
/// is guided by coverage finds them.
pub fn body(bytes: &[u8]) {
    let [a, b, c, d, ..] = bytes else { return };
    if *a == b'n' && *b == b'o' && *c == b'r' {
        assert!(*d != b'n', "canary triggered: failures are detected");
    }
}
