"""The Sphinx configuration of the Python SDK's API reference."""

project = "Mortise"
extensions = ["sphinx.ext.autodoc", "sphinx.ext.napoleon"]

# The public classes inherit methods from private ones. The classes named here are those whose members are omitted.
autodoc_default_options = {
    "members": True,
    "undoc-members": True,
    "inherited-members": "object,dict,tuple,BaseException,Mapping",
}
autodoc_member_order = "groupwise"
default_role = "code"
maximum_signature_line_length = 100
napoleon_use_keyword = False  # otherwise an entry could not name two arguments
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = "Mortise for Python"
html_theme_options = {"announcement": '<a href="../../docs/use/python.html">Back to the Python guide</a>'}
html_favicon = "../../../gateway/console/static/logo.svg"
html_copy_source = False
html_show_copyright = False
