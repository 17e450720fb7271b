"""Failures of other systems, as tests of this one.

docs/internals/rules.md quotes the first paragraph of the docstring of each test module and each test.  For a
test, that paragraph has the form "SOURCE: FAILURE".
"""
