package main

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rsa"
	_ "crypto/sha1"
	_ "crypto/sha512"
	"crypto/x509"
	"io"
	"math/big"
	"math/rand/v2"
	"slices"
)

// All keys and signatures follow from the seed, so that a seed always gives the same bytes.

// keysPerKind is the size of the pool that chains draw from. Generating an RSA key for each
// certificate would take most of the time.
const keysPerKind = 3

type keyID struct {
	kind  string
	index int
}

var keyPool = map[keyID]crypto.Signer{}

func pooledKey(id keyID) crypto.Signer {
	if keyPool[id] == nil {
		keyPool[id] = generateKey(id)
	}
	return keyPool[id]
}

func generateKey(id keyID) crypto.Signer {
	var seed [32]byte
	copy(seed[1:], id.kind)
	seed[0] = byte(id.index)
	source := rand.NewChaCha8(seed)

	switch id.kind {
	case "P-224":
		return ecdsaKey(source, elliptic.P224())
	case "P-256":
		return ecdsaKey(source, elliptic.P256())
	case "P-384":
		return ecdsaKey(source, elliptic.P384())
	case "P-521":
		return ecdsaKey(source, elliptic.P521())
	case "Ed25519":
		return ed25519.NewKeyFromSeed(randomBytes(source, ed25519.SeedSize))
	case "RSA-1024":
		return rsaKey(source, 1024, 65537)
	case "RSA-2048":
		return rsaKey(source, 2048, 65537)
	case "RSA-2048 with exponent 3":
		return rsaKey(source, 2048, 3)
	case "RSA-2048 with a large exponent":
		return textbookRSA{rsaKey(source, 2048, 1<<32+15).(*rsa.PrivateKey)}
	}
	panic("unknown kind of key: " + id.kind)
}

func randomBytes(source *rand.ChaCha8, length int) []byte {
	value := make([]byte, length)
	must(source.Read(value))
	return value
}

func ecdsaKey(source *rand.ChaCha8, curve elliptic.Curve) crypto.Signer {
	scalar := randomBytes(source, (curve.Params().BitSize+7)/8)
	// The scalar must be less than the order of the curve.
	scalar[0] = 0
	return must(ecdsa.ParseRawPrivateKey(curve, scalar))
}

func rsaKey(source *rand.ChaCha8, bits int, exponent int) crypto.Signer {
	one := big.NewInt(1)
	e := big.NewInt(int64(exponent))
	p := rsaPrime(source, bits/2, e)
	q := rsaPrime(source, bits/2, e)

	totient := new(big.Int).Mul(new(big.Int).Sub(p, one), new(big.Int).Sub(q, one))
	key := &rsa.PrivateKey{
		PublicKey: rsa.PublicKey{N: new(big.Int).Mul(p, q), E: exponent},
		D:         new(big.Int).ModInverse(e, totient),
		Primes:    []*big.Int{p, q},
	}
	key.Precompute()
	return key
}

func rsaPrime(source *rand.ChaCha8, bits int, exponent *big.Int) *big.Int {
	for {
		digits := randomBytes(source, bits/8)
		// With the two highest bits set, the product of two primes has the full length.
		digits[0] |= 0xc0
		digits[len(digits)-1] |= 1
		candidate := new(big.Int).SetBytes(digits)

		hasInverse := new(big.Int).Mod(candidate, exponent).Int64() != 1
		if hasInverse && candidate.ProbablyPrime(0) {
			return candidate
		}
	}
}

// textbookRSA signs with PKCS #1 v1.5 and SHA-256, also with keys that crypto/rsa refuses.
type textbookRSA struct{ *rsa.PrivateKey }

func (key textbookRSA) Sign(_ io.Reader, digest []byte, _ crypto.SignerOpts) ([]byte, error) {
	digestInfo := sequence(sequence(oid(2, 16, 840, 1, 101, 3, 4, 2, 1), null), element(tagOctetString, digest))
	padding := bytes.Repeat([]byte{0xff}, key.Size()-len(digestInfo)-3)
	message := new(big.Int).SetBytes(slices.Concat([]byte{0, 1}, padding, []byte{0}, digestInfo))

	return message.Exp(message, key.D, key.N).FillBytes(make([]byte, key.Size())), nil
}

func publicKeyInfo(key crypto.Signer) []byte {
	return must(x509.MarshalPKIXPublicKey(key.Public()))
}

// signatureMethod says how an issuer signs. Its fields apply as far as the issuer's key has them.
type signatureMethod struct {
	hash crypto.Hash
	// saltLength selects RSA-PSS if it is not zero.
	saltLength int
	// omitsNull leaves out the NULL parameters of the RSA and hash algorithms, as some CAs do.
	omitsNull bool
}

func (method signatureMethod) identifier(key crypto.Signer) []byte {
	parameters := null
	if method.omitsNull {
		parameters = nil
	}

	switch key.(type) {
	case ed25519.PrivateKey:
		return sequence(oid(1, 3, 101, 112))
	case *ecdsa.PrivateKey:
		if method.hash == crypto.SHA1 {
			return sequence(oid(1, 2, 840, 10045, 4, 1))
		}
		last := map[crypto.Hash]int{crypto.SHA256: 2, crypto.SHA384: 3, crypto.SHA512: 4}
		return sequence(oid(1, 2, 840, 10045, 4, 3, last[method.hash]))
	}

	if !method.usesPSS(key) {
		last := map[crypto.Hash]int{crypto.SHA1: 5, crypto.SHA256: 11, crypto.SHA384: 12, crypto.SHA512: 13}
		return sequence(oid(1, 2, 840, 113549, 1, 1, last[method.hash]), parameters)
	}

	last := map[crypto.Hash]int{crypto.SHA256: 1, crypto.SHA384: 2, crypto.SHA512: 3}
	hash := sequence(oid(2, 16, 840, 1, 101, 3, 4, 2, last[method.hash]), parameters)
	maskFunction := sequence(oid(1, 2, 840, 113549, 1, 1, 8), hash)
	return sequence(oid(1, 2, 840, 113549, 1, 1, 10), sequence(
		element(tagExplicit+0, hash),
		element(tagExplicit+1, maskFunction),
		element(tagExplicit+2, integer(int64(method.saltLength))),
	))
}

// usesPSS is false if the salt and the hash do not fit into the key.
func (method signatureMethod) usesPSS(key crypto.Signer) bool {
	rsaKey, isRSA := key.(*rsa.PrivateKey)
	if !isRSA || method.saltLength == 0 || method.hash == crypto.SHA1 {
		return false
	}
	return method.saltLength+method.hash.Size()+2 <= rsaKey.Size()
}

func (method signatureMethod) sign(key crypto.Signer, message []byte) []byte {
	if _, isEd25519 := key.(ed25519.PrivateKey); isEd25519 {
		return must(key.Sign(nil, message, crypto.Hash(0)))
	}

	hasher := method.hash.New()
	hasher.Write(message)
	digest := hasher.Sum(nil)

	if method.usesPSS(key) {
		salts := rand.NewChaCha8([32]byte{})
		return must(key.Sign(salts, digest, &rsa.PSSOptions{Hash: method.hash, SaltLength: method.saltLength}))
	}
	// Without a source of randomness, ECDSA follows RFC 6979.
	return must(key.Sign(nil, digest, method.hash))
}
