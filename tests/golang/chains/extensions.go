package main

import (
	"net/netip"
	"slices"
)

// The variations of a certificate's extensions.

func varyBasicConstraints(c *chain) {
	certificate := c.anyCertificate()
	if c.oneIn(5) {
		certificate.remove(basicConstraints)
		return
	}

	isTrue := element(tagBoolean, []byte{0xff})
	isCA := pick(c, isTrue, isTrue, isTrue, isTrue, nil, element(tagBoolean, []byte{0}), element(tagBoolean, []byte{1}))
	pathLength := pick(c, nil, integer(0), integer(0), integer(1), integer(2), integer(-1), integer(1<<40))
	certificate.set(basicConstraints, c.oneIn(2), sequence(isCA, pathLength))
}

func varyKeyUsage(c *chain) {
	// Each starts with the number of unused bits.
	bits := pick(c,
		[]byte{2, 0x04},
		[]byte{1, 0x86},
		[]byte{7, 0x80},
		[]byte{0},
		[]byte{0, 0},
		[]byte{7, 0, 0x80},
		[]byte{0, 0, 0x40},
		[]byte{0, 0x04, 0, 0},
		[]byte{3, 0x04},
		[]byte{8, 0x04},
	)
	c.anyCertificate().set(keyUsage, c.oneIn(2), element(tagBitString, bits))
}

func varyExtendedKeyUsage(c *chain) {
	usages := pickUpTo(c, 3,
		oid(1, 3, 6, 1, 5, 5, 7, 3, 1),
		oid(1, 3, 6, 1, 5, 5, 7, 3, 2),
		oid(1, 3, 6, 1, 5, 5, 7, 3, 3),
		oid(2, 5, 29, 37, 0),
		oid(1, 3, 6, 1, 4, 1, 311, 10, 3, 3),
		oid(1, 2, 3, 4),
	)
	c.anyCertificate().set(extendedKeyUsage, c.oneIn(4), sequence(usages...))
}

func addOtherExtension(c *chain) {
	addOtherExtensionTo(c, c.anyCertificate())
}

func addOtherExtensionTo(c *chain, certificate *certificate) {
	uri := text(tagURI, "http://example.com/ca")
	fullName := element(tagExplicit+0, element(tagExplicit+0, uri))
	relativeName := element(tagExplicit+0, element(tagExplicit+1))
	ocsp := sequence(oid(1, 3, 6, 1, 5, 5, 7, 48, 1), uri)

	added := pick(c,
		extension{id: oid(1, 2, 3, 4), value: null},
		extension{id: oid(2, 5, 29, 18), value: sequence(uri)},
		extension{id: oid(2, 16, 840, 1, 113730, 1, 1), value: bitString([]byte{0xc0})},
		extension{id: oid(2, 5, 29, subjectKeyID), value: text(tagOctetString, "id")},
		extension{id: oid(2, 5, 29, authorityKeyID), value: sequence(text(tagImplicit+0, "id"))},
		extension{id: oid(2, 5, 29, authorityKeyID), value: sequence()},
		extension{id: oid(2, 5, 29, crlDistributionPoints), value: sequence(sequence(fullName))},
		extension{id: oid(2, 5, 29, crlDistributionPoints), value: sequence(sequence(relativeName))},
		extension{id: oid(1, 3, 6, 1, 5, 5, 7, 1, 1), value: sequence(ocsp)},
	)
	added.critical = c.oneIn(3)
	if c.oneIn(6) {
		added.value = pick(c, []byte{}, null, sequence(null))
	}

	certificate.extensions = append(certificate.extensions, added)
	if c.oneIn(10) {
		certificate.extensions = append(certificate.extensions, added)
	}
}

func address(value string) []byte {
	return element(tagIP, netip.MustParseAddr(value).AsSlice())
}

func network(value, mask string) []byte {
	return element(tagIP, netip.MustParseAddr(value).AsSlice(), netip.MustParseAddr(mask).AsSlice())
}

func texts(tag byte, values ...string) (elements [][]byte) {
	for _, value := range values {
		elements = append(elements, text(tag, value))
	}
	return elements
}

// nameKind has names of one kind, and constraints that are likely to decide about them.
type nameKind struct {
	names       [][]byte
	constraints [][]byte
}

var nameKinds = []nameKind{
	{
		names: texts(tagDNS, "a.example.com", "A.Example.COM", "b.example.com", "x.a.example.com", "example.com", "aexample.com",
			"*.example.com", "*.EXAMPLE.com", "*.com", "*", "*a.example.com", "*.*.com", "a.example.com.", "a..example.com",
			".example.com", "-a.example.com", "a_b.example.com", "a b.example.com", "ä.example.com", "", "10.0.0.1"),
		constraints: texts(tagDNS, "example.com", "example.com", ".example.com", "EXAMPLE.com", "a.example.com", "b.example.com",
			"com", "other.org", "", ".", "example.com.", "*.example.com", "ä.com"),
	},
	{
		names: [][]byte{address("10.0.0.1"), address("10.1.0.1"), address("192.168.0.1"), address("::1"), address("fd00::1"),
			address("::ffff:10.0.0.1"), element(tagIP, []byte{10, 0, 0})},
		constraints: [][]byte{network("10.0.0.0", "255.0.0.0"), network("10.0.0.0", "255.255.0.0"), network("0.0.0.0", "0.0.0.0"),
			network("10.0.0.1", "255.255.255.255"), network("10.0.0.0", "255.0.255.0"), network("::", "::"),
			network("fd00::", "ff00::"), network("::ffff:10.0.0.0", "ffff:ffff:ffff:ffff:ffff:ffff:ff00:0"), address("10.0.0.0")},
	},
	{
		names: texts(tagEmail, "a@example.com", "A@example.com", "a@EXAMPLE.com", "a@b.example.com", `"a"@example.com`,
			`"a@b"@example.com`, `\a@example.com`, "a..b@example.com", "a b@example.com", "a@b@example.com", "a@example.com.",
			"a@", "example.com", "ä@example.com"),
		constraints: texts(tagEmail, "example.com", ".example.com", "a@example.com", `"a"@EXAMPLE.com`, "@example.com", "other.org",
			"", "example.com."),
	},
	{
		names: texts(tagURI, "spiffe://example.com/a", "https://a.example.com:2379", "https://u@EXAMPLE.com/", "https://other.org",
			"https://other.org#@example.com", "x:y://example.com", "//example.com", "https://10.0.0.1", "https://[::1]:1",
			"urn:uuid:1", "https://example.com./", "https://example.com:x", "https://exa mple.com", "https://example.com/%zz",
			"://example.com", "https://ä.com"),
		constraints: texts(tagURI, "example.com", ".example.com", "other.org", "", "10.0.0.1", "example.com."),
	},
	{
		names: [][]byte{element(tagOtherName, oid(1, 2, 3), element(tagExplicit+0, null)), element(tagDirectoryName, sequence()),
			text(tagExplicit+2, "a.example.com"), text(tagInteger, "a.example.com")},
		constraints: [][]byte{element(tagDirectoryName, sequence()), text(tagExplicit+2, "other.org")},
	},
}

func varyAlternativeNames(c *chain) {
	names := pickUpTo(c, 2, pick(c, nameKinds...).names...)
	if c.oneIn(2) {
		names = append(names, text(tagDNS, "a.example.com"), address("10.0.0.1"))
	}
	pick(c, c.leaf(), c.anyCertificate()).set(subjectAltName, c.oneIn(4), sequence(names...))
}

func varyHost(c *chain) {
	c.host = pick(c, "a.example.com", "A.EXAMPLE.COM", "a.example.com.", "example.com", "x.a.example.com", "*.example.com",
		"-a.example.com", "a_b.example.com", "a b.example.com", ".example.com", "com", "10.0.0.1", "[10.0.0.1]", "[10.0.0.1",
		"::ffff:10.0.0.1", "::1", "[::1]")

	names := pickUpTo(c, 6, slices.Concat(nameKinds[0].names[:18], nameKinds[1].names[:6])...)
	c.leaf().set(subjectAltName, false, sequence(names...))
	if c.oneIn(8) {
		c.leaf().remove(subjectAltName)
		c.leaf().subject = distinguishedName(text(tagUTF8String, c.host))
	}
}

func constrainNames(c *chain) {
	kind := pick(c, nameKinds[0], pick(c, nameKinds...), pick(c, nameKinds...))

	// A client's names are not compared with a host, so only the constraints decide.
	c.host = ""
	named := pick(c, c.leaf(), c.leaf(), c.anyCertificate())
	named.set(subjectAltName, false, sequence(pick(c, kind.names...)))

	subtrees := func(tag byte) []byte {
		var encoded [][]byte
		for _, base := range pickUpTo(c, 2, pick(c, kind, kind, kind, pick(c, nameKinds...)).constraints...) {
			var minimum []byte
			if c.oneIn(20) {
				minimum = element(tagImplicit+0, []byte{0})
			}
			encoded = append(encoded, sequence(base, minimum))
		}
		if len(encoded) == 0 && !c.oneIn(10) {
			return nil
		}
		return element(tag, encoded...)
	}
	constrained := pick(c, c.anyAuthority(), c.anyAuthority(), c.anyCertificate())
	constrained.set(nameConstraints, c.oneIn(2), sequence(subtrees(tagExplicit+0), subtrees(tagExplicit+1)))
}

func varyPolicies(c *chain) {
	anyPolicy := oid(2, 5, 29, 32, 0)
	first := oid(1, 2, 3, 1)
	second := oid(1, 2, 3, 2)
	skipCount := func(tag byte) []byte {
		return element(tag, []byte{pick[byte](c, 0, 0, 1, 2, 3, 0xff)})
	}

	for _, certificate := range c.path {
		policies := pick(c, [][]byte{first}, [][]byte{first}, [][]byte{second}, [][]byte{anyPolicy}, [][]byte{anyPolicy},
			[][]byte{first, second}, pickUpTo(c, 2, first, second, anyPolicy))
		var encoded [][]byte
		for _, policy := range policies {
			encoded = append(encoded, sequence(policy))
		}
		if len(encoded) > 0 {
			certificate.set(certificatePolicies, c.oneIn(4), sequence(encoded...))
		}

		if c.oneIn(4) {
			mapping := sequence(pick(c, first, first, second, anyPolicy), pick(c, first, second, second, anyPolicy))
			certificate.set(policyMappings, c.oneIn(2), sequence(mapping))
		}
		if c.oneIn(4) {
			certificate.set(inhibitAnyPolicy, c.oneIn(2), skipCount(tagInteger))
		}
		if c.oneIn(2) {
			requireExplicit := pick(c, skipCount(tagImplicit+0), skipCount(tagImplicit+0), nil)
			inhibitMapping := pick(c, skipCount(tagImplicit+1), nil)
			certificate.set(policyConstraints, c.oneIn(2), sequence(requireExplicit, inhibitMapping))
		}
	}
}
