"""The project has no views."""

urlpatterns = []
