/* Zig lacks this header of Apple's SDK. These are the declarations that mimalloc needs. */
#pragma once
#include <stdint.h>

enum { kCCSuccess = 0 };
typedef int32_t CCCryptorStatus;
