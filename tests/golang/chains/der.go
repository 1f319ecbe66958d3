package main

import (
	"bytes"
	"encoding/asn1"
	"math/big"
)

// The generator writes DER itself, because x509.CreateCertificate refuses to make a malformed
// certificate.

const (
	tagBoolean         = 0x01
	tagInteger         = 0x02
	tagBitString       = 0x03
	tagOctetString     = 0x04
	tagNull            = 0x05
	tagUTF8String      = 0x0c
	tagNumericString   = 0x12
	tagPrintableString = 0x13
	tagT61String       = 0x14
	tagIA5String       = 0x16
	tagUTCTime         = 0x17
	tagGeneralizedTime = 0x18
	tagUniversalString = 0x1c
	tagBMPString       = 0x1e
	tagSequence        = 0x30
	tagSet             = 0x31

	// A tag number is added to these.
	tagImplicit = 0x80
	tagExplicit = 0xa0

	// The kinds of GeneralName.
	tagOtherName     = tagExplicit + 0
	tagEmail         = tagImplicit + 1
	tagDNS           = tagImplicit + 2
	tagDirectoryName = tagExplicit + 4
	tagURI           = tagImplicit + 6
	tagIP            = tagImplicit + 7
)

var null = element(tagNull)

func element(tag byte, parts ...[]byte) []byte {
	contents := bytes.Join(parts, nil)
	length := len(contents)

	switch {
	case length < 0x80:
		return append([]byte{tag, byte(length)}, contents...)
	case length < 0x100:
		return append([]byte{tag, 0x81, byte(length)}, contents...)
	default:
		return append([]byte{tag, 0x82, byte(length >> 8), byte(length)}, contents...)
	}
}

func sequence(parts ...[]byte) []byte {
	return element(tagSequence, parts...)
}

func text(tag byte, value string) []byte {
	return element(tag, []byte(value))
}

func integer(value int64) []byte {
	return must(asn1.Marshal(big.NewInt(value)))
}

func oid(components ...int) []byte {
	return must(asn1.Marshal(asn1.ObjectIdentifier(components)))
}

func bitString(value []byte) []byte {
	const unusedBits = 0
	return element(tagBitString, []byte{unusedBits}, value)
}
