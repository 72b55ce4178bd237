#include "textflag.h"

TEXT ·goWrong(SB), NOSPLIT, $0-0
	MOVQ runtime·vdsoClockgettimeSym(SB), AX
	MOVQ AX, ·right(SB)
	LEAQ ·clock(SB), AX
	MOVQ AX, runtime·vdsoClockgettimeSym(SB)
	RET

// clock is called as C's clock_gettime(DI, SI).
TEXT ·clock(SB), NOSPLIT|NOFRAME, $0-0
	TESTL DI, DI // CLOCK_REALTIME
	JEQ   calendar
	MOVQ  ·right(SB), AX
	JMP   AX

calendar:
	MOVQ $228, AX
	SYSCALL
	MOVQ ·wrong(SB), DX
	ADDQ DX, (SI)
	RET
