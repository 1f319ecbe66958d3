package main

import (
	"crypto"
	"slices"
)

// The last component of each standard extension's OID, after 2.5.29.
const (
	subjectKeyID          = 14
	keyUsage              = 15
	subjectAltName        = 17
	basicConstraints      = 19
	nameConstraints       = 30
	crlDistributionPoints = 31
	certificatePolicies   = 32
	policyMappings        = 33
	authorityKeyID        = 35
	policyConstraints     = 36
	extendedKeyUsage      = 37
	inhibitAnyPolicy      = 54
)

type extension struct {
	id       []byte
	critical bool
	value    []byte
}

// certificate is a certificate before it is signed. Its byte fields are DER elements.
type certificate struct {
	// version is the encoded number, which is 2 for version 3.
	version    int64
	serial     []byte
	notBefore  []byte
	notAfter   []byte
	subject    []byte
	key        crypto.Signer
	uniqueIDs  []byte
	extensions []extension
	method     signatureMethod
	// issuer is nil for a self-signed certificate.
	issuer *certificate

	// The following fields override what an honest issuer would write, unless they are nil.
	issuerName     []byte
	keyInfo        []byte
	signingKey     crypto.Signer
	outerAlgorithm []byte
	// editBeforeSigning models a faulty CA, and editAfterSigning a forger.
	editBeforeSigning func([]byte) []byte
	editAfterSigning  func([]byte) []byte
}

// set replaces a standard extension, or adds it.
func (c *certificate) set(number int, critical bool, value []byte) {
	c.remove(number)
	c.extensions = append(c.extensions, extension{oid(2, 5, 29, number), critical, value})
}

func (c *certificate) remove(number int) {
	id := oid(2, 5, 29, number)
	c.extensions = slices.DeleteFunc(c.extensions, func(other extension) bool {
		return slices.Equal(other.id, id)
	})
}

func (c *certificate) clone() *certificate {
	other := *c
	other.extensions = slices.Clone(c.extensions)
	return &other
}

func (c *certificate) encode() []byte {
	issuer := c.issuer
	if issuer == nil {
		issuer = c
	}
	signingKey := issuer.key
	if c.signingKey != nil {
		signingKey = c.signingKey
	}
	algorithm := c.method.identifier(signingKey)

	signed := sequence(
		c.encodeVersion(),
		c.serial,
		algorithm,
		orDefault(c.issuerName, issuer.subject),
		sequence(c.notBefore, c.notAfter),
		c.subject,
		orDefault(c.keyInfo, publicKeyInfo(c.key)),
		c.uniqueIDs,
		c.encodeExtensions(),
	)
	if c.editBeforeSigning != nil {
		signed = c.editBeforeSigning(signed)
	}

	signature := c.method.sign(signingKey, signed)
	der := sequence(signed, orDefault(c.outerAlgorithm, algorithm), bitString(signature))
	if c.editAfterSigning != nil {
		der = c.editAfterSigning(der)
	}
	return der
}

func (c *certificate) encodeVersion() []byte {
	if c.version == 0 {
		return nil
	}
	return element(tagExplicit+0, integer(c.version))
}

func (c *certificate) encodeExtensions() []byte {
	if len(c.extensions) == 0 {
		return nil
	}

	var encoded [][]byte
	for _, extension := range c.extensions {
		var critical []byte
		if extension.critical {
			critical = element(tagBoolean, []byte{0xff})
		}
		encoded = append(encoded, sequence(extension.id, critical, element(tagOctetString, extension.value)))
	}
	return element(tagExplicit+3, sequence(encoded...))
}

func orDefault(value, fallback []byte) []byte {
	if value != nil {
		return value
	}
	return fallback
}

func distinguishedName(commonName []byte) []byte {
	organization := element(tagSet, sequence(oid(2, 5, 4, 10), text(tagPrintableString, "Norn")))
	return sequence(organization, element(tagSet, sequence(oid(2, 5, 4, 3), commonName)))
}
