"""Authorisation: who may make which request, and on whose object.

`rules` says what each request needs, and `decision` has the one function that allows or refuses it.
`guard` collects the facts for that function, from the token and from the records in `owners`.
"""
