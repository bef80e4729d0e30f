FROM python-sdk:1 AS sdk
ENV PIP_NO_INDEX=1 PIP_DISABLE_PIP_VERSION_CHECK=1

FROM sdk AS package
COPY greeting /src
RUN pip wheel --no-build-isolation --wheel-dir /wheels /src

FROM scratch AS wheels
COPY --from=package /wheels /

FROM sdk AS dependencies
ARG GREETING
RUN --mount=type=cache,target=/root/.cache/pip pip install --target /packages "${GREETING:?the URL of the wheel}"

FROM python-runtime:1
ENV PYTHONPATH=/packages PYTHONUNBUFFERED=1
COPY --from=dependencies /packages /packages
WORKDIR /app
COPY *.py .
USER server
EXPOSE 8080
CMD ["python3", "shop.py"]
