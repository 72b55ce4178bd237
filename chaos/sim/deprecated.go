package sim

// Wish is the former name of Hint.
//
// Deprecated: Use [Hint].
const Wish = Hint
