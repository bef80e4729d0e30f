FROM node-sdk:1 AS dependencies
WORKDIR /app
COPY package*.json ./
COPY vendor vendor
RUN --mount=type=cache,target=/root/.npm npm ci --offline --install-links --omit=dev

FROM node-runtime:1
ENV NODE_ENV=production
USER server
WORKDIR /app
COPY --from=dependencies --chown=server:server /app/node_modules node_modules
COPY --chown=server:server --exclude=vendor . .
EXPOSE 8080
HEALTHCHECK --interval=1s --timeout=1m --start-period=2m CMD node -e 'fetch("http://127.0.0.1:8080")'
CMD ["node", "server.js"]
