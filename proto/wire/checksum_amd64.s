//go:build !purego

#include "textflag.h"

// The CPU runs CRC32 and PCLMULQDQ on different ports, and hash/crc32 uses only the first. Here CRC32 sums the
// first half of a block, as four streams of 512 bytes, while PCLMULQDQ folds the second half in four lanes of
// 16 bytes. (Gopal et al., "Fast CRC Computation for Generic Polynomials Using PCLMULQDQ Instruction", 2009;
// Cawley, "Faster CRC32-C on x86", 2022.)

// Powers of x modulo the Castagnoli polynomial, with their bits reflected.
DATA powers<>+0(SB)/8, $0x740eef02  // 8*64 + 31: these two move a lane by 64 bytes
DATA powers<>+8(SB)/8, $0x9e4addf8  // 8*64 - 33
DATA powers<>+16(SB)/8, $0xf20c0dfe // 8*16 + 31: by 16 bytes
DATA powers<>+24(SB)/8, $0x493c7d27 // 8*16 - 33
DATA powers<>+32(SB)/8, $0x96a1f19b // 8*3584 - 33: each of these moves a stream to the end of the block
DATA powers<>+40(SB)/8, $0x359674f7 // 8*3072 - 33
DATA powers<>+48(SB)/8, $0x22c3799f // 8*2560 - 33
DATA powers<>+56(SB)/8, $0xa51b6135 // 8*2048 - 33
GLOBL powers<>(SB), RODATA|NOPTR, $64

// FOLD moves a lane by the distance in X4, and adds the bytes there.
#define FOLD(lane, bytes) \
	VPCLMULQDQ $0x00, X4, lane, X5   \
	VPCLMULQDQ $0x11, X4, lane, lane \
	VPXOR      bytes, X5, X5         \
	VPXOR      X5, lane, lane

// STREAMS adds a word to each stream.
#define STREAMS(at) \
	CRC32Q (at)(SI), R8       \
	CRC32Q (at+512)(SI), R9   \
	CRC32Q (at+1024)(SI), R10 \
	CRC32Q (at+1536)(SI), R11

// JOIN adds a stream to the last word of the block, which is in DX.
#define JOIN(stream, power) \
	VMOVQ      stream, X5             \
	VMOVQ      powers<>+power(SB), X4 \
	VPCLMULQDQ $0x00, X4, X5, X5      \
	VMOVQ      X5, stream             \
	XORQ       stream, DX

// func fusedBlockSum(data *[4096]byte, id *identity, next *byte) uint32
TEXT ·fusedBlockSum(SB), NOSPLIT, $0-28
	MOVQ    data+0(FP), SI
	MOVQ    next+16(FP), BX
	LEAQ    2048(SI), DI
	MOVL    $-1, R8
	XORL    R9, R9
	XORL    R10, R10
	XORL    R11, R11
	VPXOR   X0, X0, X0
	VPXOR   X1, X1, X1
	VPXOR   X2, X2, X2
	VPXOR   X3, X3, X3
	VMOVDQU powers<>+0(SB), X4
	MOVL    $32, CX

round:
	PREFETCHT0 (BX)
	PREFETCHT0 64(BX)
	FOLD(X0, (DI))
	FOLD(X1, 16(DI))
	STREAMS(0)
	FOLD(X2, 32(DI))
	FOLD(X3, 48(DI))
	STREAMS(8)
	ADDQ $128, BX
	ADDQ $16, SI
	ADDQ $64, DI
	DECL CX
	JNZ  round

	// Reduce the block to 16 bytes with the same CRC, in CX and DX.
	VMOVDQU powers<>+16(SB), X4
	FOLD(X0, X1)
	FOLD(X0, X2)
	FOLD(X0, X3)
	VMOVQ   X0, CX
	VPEXTRQ $1, X0, DX
	JOIN(R8, 32)
	JOIN(R9, 40)
	JOIN(R10, 48)
	JOIN(R11, 56)

	MOVQ   id+8(FP), SI
	XORL   AX, AX
	CRC32Q CX, AX
	CRC32Q DX, AX
	CRC32Q (SI), AX
	CRC32Q 8(SI), AX
	CRC32Q 16(SI), AX
	CRC32Q 24(SI), AX
	NOTL   AX
	MOVL   AX, ret+24(FP)
	RET
