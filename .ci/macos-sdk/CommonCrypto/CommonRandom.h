/* Zig lacks this header of Apple's SDK. These are the declarations that mimalloc needs. */
#pragma once
#include <CommonCrypto/CommonCryptoError.h>
#include <stddef.h>

CCCryptorStatus CCRandomGenerateBytes(void *bytes, size_t count);
