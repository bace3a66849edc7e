package hostcall

// This file combines functions of the host.

// Both2 returns a function that calls f and then g, even if f panics. If f or g
// is nil, the result is the other function.
func Both2[A, B any](f, g func(A, B)) func(A, B) {
	switch {
	case f == nil:
		return g
	case g == nil:
		return f
	}
	return func(a A, b B) {
		defer g(a, b)
		f(a, b)
	}
}

// Both3 is like Both2, for three parameters.
func Both3[A, B, C any](f, g func(A, B, C)) func(A, B, C) {
	switch {
	case f == nil:
		return g
	case g == nil:
		return f
	}
	return func(a A, b B, c C) {
		defer g(a, b, c)
		f(a, b, c)
	}
}

// Both5 is like Both2, for five parameters.
func Both5[A, B, C, D, E any](f, g func(A, B, C, D, E)) func(A, B, C, D, E) {
	switch {
	case f == nil:
		return g
	case g == nil:
		return f
	}
	return func(a A, b B, c C, d D, e E) {
		defer g(a, b, c, d, e)
		f(a, b, c, d, e)
	}
}
