package main

import (
	"crypto"
	"crypto/ecdsa"
	"slices"
)

type variation struct {
	name  string
	apply func(*chain)
}

// A variation with many cases is listed several times, so that it is drawn more often.
var variations = []variation{
	{"version", varyVersion},
	{"serial number", varySerial},
	{"validity", varyValidity},
	{"subject", varySubject},
	{"issuer name", varyIssuerName},
	{"algorithm", varyAlgorithm},
	{"algorithm", varyAlgorithm},
	{"P-224", useP224},
	{"public key", varyPublicKey},
	{"large exponent", useLargeExponent},
	{"forged signature", forgeSignature},
	{"forged signature", forgeSignature},
	{"basic constraints", varyBasicConstraints},
	{"key usage", varyKeyUsage},
	{"extended key usage", varyExtendedKeyUsage},
	{"other extension", addOtherExtension},
	{"alternative names", varyAlternativeNames},
	{"host", varyHost},
	{"name constraints", constrainNames},
	{"name constraints", constrainNames},
	{"name constraints", constrainNames},
	{"name constraints", constrainNames},
	{"policies", varyPolicies},
	{"policies", varyPolicies},
	{"trusted certificates", varyTrusted},
	{"presented certificates", varyPresented},
	{"second path", addSecondPath},
	{"bytes before signing", editBytesBeforeSigning},
	{"bytes before signing", editBytesBeforeSigning},
	{"bytes of an extension", editBytesOfExtension},
	{"bytes of an extension", editBytesOfExtension},
	{"bytes after signing", editBytesAfterSigning},
}

func varyVersion(c *chain) {
	certificate := c.anyCertificate()
	certificate.version = pick[int64](c, 0, 0, 0, 1, 2, 3, -1)
	if c.oneIn(2) {
		certificate.extensions = nil
	}
	if c.oneIn(4) {
		certificate.uniqueIDs = element(tagImplicit+pick[byte](c, 1, 2), []byte{0, 7})
	}
}

func varySerial(c *chain) {
	c.anyCertificate().serial = pick(c,
		integer(0),
		integer(-5),
		integer(0x80),
		element(tagInteger),
		element(tagInteger, []byte{0, 1}),
		element(tagInteger, slices.Repeat([]byte{0x7f}, 30)),
		element(tagOctetString, []byte{1}),
	)
}

func varyValidity(c *chain) {
	time := pick(c,
		text(tagUTCTime, "270115075959Z"),
		text(tagUTCTime, "270115080000Z"),
		text(tagUTCTime, "270115080001Z"),
		text(tagUTCTime, "491231235959Z"),
		text(tagUTCTime, "500101000000Z"),
		text(tagUTCTime, "2701150801Z"),
		text(tagUTCTime, "270115083000+0100"),
		text(tagUTCTime, "270115073000-0100"),
		text(tagUTCTime, "270115080000+0000"),
		text(tagUTCTime, "270115080000"),
		text(tagUTCTime, "270230000000Z"),
		text(tagUTCTime, "270115080060Z"),
		text(tagGeneralizedTime, "20270115080000Z"),
		text(tagGeneralizedTime, "99991231235959Z"),
		text(tagGeneralizedTime, "00010101000000Z"),
		text(tagGeneralizedTime, "20270115080000.5Z"),
		text(tagGeneralizedTime, "202701150800Z"),
		text(tagGeneralizedTime, "20270115090000+0100"),
	)
	if c.oneIn(2) {
		c.anyCertificate().notBefore = time
	} else {
		c.anyCertificate().notAfter = time
	}
}

func varySubject(c *chain) {
	c.anyCertificate().subject = pick(c,
		sequence(),
		sequence(element(tagSet)),
		c.root().subject,
		distinguishedName(text(tagUTF8String, "a.example.com")),
		distinguishedName(text(tagUTF8String, "Jörð")),
		distinguishedName(text(tagUTF8String, "\xff")),
		distinguishedName(text(tagPrintableString, "a*b&c")),
		distinguishedName(text(tagPrintableString, "a_b")),
		distinguishedName(text(tagT61String, "J\xf6r\xf0")),
		distinguishedName(text(tagIA5String, "\x80")),
		distinguishedName(text(tagNumericString, "12 3")),
		distinguishedName(text(tagNumericString, "x")),
		distinguishedName(text(tagBMPString, "\x00a\x00\x00")),
		distinguishedName(text(tagBMPString, "\x00a\x00")),
		distinguishedName(text(tagBMPString, "\xd8\x3d\xde\x00")),
		distinguishedName(text(tagBMPString, "\xff\xfe")),
		distinguishedName(text(tagUniversalString, "\x00\x00\x00a")),
		distinguishedName(text(tagImplicit+tagUTF8String, "a")),
	)
}

func varyIssuerName(c *chain) {
	c.anyCertificate().issuerName = pick(c,
		distinguishedName(text(tagPrintableString, "root")),
		distinguishedName(text(tagUTF8String, "Root")),
		distinguishedName(text(tagUTF8String, "\xff")),
		c.anyCertificate().subject,
		sequence(),
	)
}

// anyKey returns a key of any kind that Norn supports.
func (c *chain) anyKey() crypto.Signer {
	return c.key(pick(c, "P-256", "P-384", "P-521", "Ed25519", "RSA-1024", "RSA-1024", "RSA-2048", "RSA-2048 with exponent 3"))
}

// useAnyAlgorithm returns the certificate whose issuer now signs with another key and method.
func (c *chain) useAnyAlgorithm() *certificate {
	issued := c.anyIssued()
	issued.issuer.key = c.anyKey()

	hash := pick(c, crypto.SHA1, crypto.SHA256, crypto.SHA256, crypto.SHA384, crypto.SHA512)
	saltLength := pick(c, 0, 0, 0, hash.Size(), hash.Size(), 20)
	issued.method = signatureMethod{hash, saltLength, c.oneIn(4)}
	return issued
}

func varyAlgorithm(c *chain) {
	issued := c.useAnyAlgorithm()
	if c.oneIn(10) {
		issued.outerAlgorithm = signatureMethod{hash: crypto.SHA384}.identifier(issued.issuer.key)
	}
}

func useP224(c *chain) {
	c.anyCertificate().key = c.key("P-224")
}

func varyPublicKey(c *chain) {
	point := must(c.key("P-256").(*ecdsa.PrivateKey).PublicKey.Bytes())
	offCurve := slices.Clone(point)
	offCurve[40] ^= 1
	compressed := append([]byte{2 + point[64]&1}, point[1:33]...)

	ecKey := oid(1, 2, 840, 10045, 2, 1)
	p256 := sequence(ecKey, oid(1, 2, 840, 10045, 3, 1, 7))
	rsaOID := oid(1, 2, 840, 113549, 1, 1, 1)
	modulus := element(tagInteger, slices.Repeat([]byte{0x55}, 256))
	dsaParameters := sequence(integer(7), integer(3), integer(pick[int64](c, 2, 0)))

	keyInfo := pick(c,
		sequence(p256, bitString(offCurve)),
		sequence(p256, bitString(compressed)),
		sequence(p256, bitString([]byte{0})),
		sequence(sequence(ecKey), bitString(point)),
		sequence(sequence(ecKey, oid(1, 3, 132, 0, 10)), bitString(point)),
		sequence(sequence(oid(1, 3, 101, 112), null), bitString(point[:32])),
		sequence(sequence(oid(1, 3, 101, 112)), bitString(point[:31])),
		sequence(sequence(oid(1, 3, 101, 110)), bitString(point[:31])),
		sequence(sequence(rsaOID, null), bitString(sequence(modulus, integer(65537)))),
		sequence(sequence(rsaOID), bitString(sequence(modulus, integer(65537)))),
		sequence(sequence(rsaOID, null), bitString(sequence(modulus, integer(0)))),
		sequence(sequence(rsaOID, null), bitString(sequence(integer(-7), integer(3)))),
		sequence(sequence(oid(1, 2, 840, 10040, 4, 1), dsaParameters), bitString(integer(5))),
		sequence(sequence(oid(1, 2, 3, 4)), bitString(point)),
	)
	pick(c, c.leaf(), c.anyCertificate()).keyInfo = keyInfo
}

// useLargeExponent signs with an RSA key that is sound, but whose exponent Go does not support.
func useLargeExponent(c *chain) {
	c.anyAuthority().key = c.key("RSA-2048 with a large exponent")
}

// forgeSignature leaves a well-formed certificate, which only the check of its signature rejects.
func forgeSignature(c *chain) {
	issued := c.useAnyAlgorithm()
	if c.oneIn(2) {
		issued.signingKey = issued.issuer.key
		issued.issuer.key = c.anyKey()
		return
	}
	issued.editAfterSigning = func(der []byte) []byte {
		der[len(der)-1] ^= 1
		return der
	}
}

func varyTrusted(c *chain) {
	impostor := c.root().clone()
	impostor.key = c.anyKey()

	c.trusted = pick(c,
		[]*certificate{c.leaf()},
		[]*certificate{c.anyAuthority()},
		[]*certificate{c.newAuthority("another root", nil)},
		[]*certificate{impostor},
		[]*certificate{impostor, c.root()},
		[]*certificate{c.root(), c.root()},
	)
	if c.oneIn(4) {
		c.leaf().issuer = c.leaf()
	}
}

func varyPresented(c *chain) {
	switch c.random.IntN(5) {
	case 0:
		c.presented = append(c.presented, c.root())
	case 1:
		slices.Reverse(c.presented[1:])
	case 2:
		c.presented = c.presented[:max(1, len(c.presented)-1)]
	case 3:
		c.presented = append(c.presented, c.anyCertificate())
	case 4:
		// A leaf acts as a CA.
		issued := c.leaf().clone()
		issued.subject = distinguishedName(text(tagUTF8String, "root user"))
		issued.issuer = c.leaf()
		c.presented = slices.Insert(c.presented, 0, issued)
	}
}

// addSecondPath gives the verifier a choice of issuers.
func addSecondPath(c *chain) {
	original := c.anyAuthority()
	twin := original.clone()

	switch c.random.IntN(5) {
	case 0:
		original.notAfter = text(tagUTCTime, "210101000000Z")
	case 1:
		// Cross-signed by another root.
		twin.issuer = c.newAuthority("another root", nil)
		c.trusted = []*certificate{twin.issuer}
	case 2:
		// A cycle.
		twin.issuer = c.anyAuthority()
	case 3:
		original.set(extendedKeyUsage, false, sequence(oid(1, 3, 6, 1, 5, 5, 7, 3, 3)))
	case 4:
		if c.oneIn(4) {
			addManyNamesakes(c)
		}
	}
	c.presented = slices.Insert(c.presented, pick(c, 1, len(c.presented)), twin)
}

// addManyNamesakes adds CAs with the root's name, close to the limit of signature checks. Key
// identifiers, if there are any, lead to the right one first.
func addManyNamesakes(c *chain) {
	for number := range pick(c, 96, 99, 100, 110) {
		namesake := c.root().clone()
		namesake.serial = integer(int64(number + 1))
		namesake.key = c.key("Ed25519")
		c.trusted = slices.Insert(c.trusted, 0, namesake)
	}
	c.root().key = c.key("P-256")

	if c.oneIn(2) {
		c.root().set(subjectKeyID, false, text(tagOctetString, "id"))
		c.path[len(c.path)-2].set(authorityKeyID, false, sequence(text(tagImplicit+0, "id")))
	}
}

func editBytesBeforeSigning(c *chain) {
	certificate := c.anyCertificate()
	if c.oneIn(2) {
		addOtherExtensionTo(c, certificate)
	}
	certificate.editBeforeSigning = c.byteEdit()
}

func editBytesOfExtension(c *chain) {
	pick(c, varyBasicConstraints, varyKeyUsage, varyExtendedKeyUsage, addOtherExtension, constrainNames, varyPolicies)(c)

	var values []*[]byte
	for _, certificate := range c.path {
		// The last extension is the one that was set most recently.
		if count := len(certificate.extensions); count > 0 {
			values = append(values, &certificate.extensions[count-1].value)
		}
	}
	if len(values) > 0 {
		value := pick(c, values...)
		*value = c.byteEdit()(*value)
	}
}

func editBytesAfterSigning(c *chain) {
	c.anyCertificate().editAfterSigning = c.byteEdit()
}

// byteEdit returns a function that makes one small change to an encoded element.
func (c *chain) byteEdit() func([]byte) []byte {
	kind := c.random.IntN(8)
	position := c.random.IntN(1 << 20)
	mask := pick[byte](c, 1, 2, 4, 8, 0x10, 0x20, 0x40, 0x80, 0xff)

	return func(der []byte) []byte {
		edited := slices.Clone(der)
		if len(edited) < 2 {
			return edited
		}

		switch kind {
		case 0:
			return append(edited, null...)
		case 1:
			return edited[:1+position%(len(edited)-1)]
		case 2, 3, 4:
			// Most bytes belong to keys and signatures, so headers are chosen deliberately.
			offsets := headerOffsets(edited, 0)
			edited[offsets[position%len(offsets)]] ^= mask
		default:
			edited[position%len(edited)] ^= mask
		}
		return edited
	}
}

// headerOffsets lists the offsets of each element's tag, length and first byte.
func headerOffsets(der []byte, start int) (offsets []int) {
	for start+2 <= len(der) {
		tag := der[start]
		length := int(der[start+1])
		contents := start + 2
		if length > 0x80 && length <= 0x82 && contents+length-0x80 <= len(der) {
			digits := der[contents : contents+length-0x80]
			contents += len(digits)
			length = 0
			for _, digit := range digits {
				length = length<<8 | int(digit)
			}
		}
		end := min(contents+length, len(der))

		offsets = append(offsets, start, contents-1)
		const constructed = 0x20
		if tag&constructed != 0 {
			offsets = append(offsets, headerOffsets(der[:end], contents)...)
		} else if contents < end {
			offsets = append(offsets, contents)
		}
		start = end
	}
	return offsets
}
